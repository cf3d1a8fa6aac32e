package filesync

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

func commit(t *testing.T, n *node.Node, operations ...nats.Operation) {
	t.Helper()
	c, err := nats.Dial(wait.Bounded(t), n.NATSURL())
	if err == nil {
		defer c.Close()
		_, err = c.Batch(wait.Bounded(t), operations)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// storeFiles makes the keys under app equal whole files, each written as path=content.
func storeFiles(t *testing.T, n *node.Node, files ...string) {
	t.Helper()
	var operations []nats.Operation
	wanted := make(map[string]bool)
	for _, file := range files {
		path, content, _ := strings.Cut(file, "=")
		names := strings.Split(path, "/")
		spelling, _ := keyfile.SpellingOf(names)
		put := nats.Operation{Key: "app." + strings.Join(names, "."), Value: []byte(content), Form: form.Fields{Spelling: spelling, Place: form.WholeFile}.Form()}
		operations, wanted[put.Key] = append(operations, put), true
	}
	list, err := n.List(wait.Bounded(t), "app.>")
	if err != nil {
		t.Fatal(err)
	}
	for e := range list.Entries() {
		if !wanted[e.Key] {
			operations = append(operations, nats.Operation{Key: e.Key, Delete: true})
		}
	}
	commit(t, n, operations...)
}

// tree is like [files], but includes folders and their files.
func tree(dir string) string {
	var all []string
	fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil, name == ".", strings.HasPrefix(name, keyfile.SideFilePrefix):
		case e.IsDir():
			all = append(all, name+"/")
		default:
			all = append(all, name+"="+clitest.ReadFile(filepath.Join(dir, name)))
		}
		return nil
	})
	return strings.Join(all, " ")
}

// folderSteps are states of the keys, each with the directory that it must give.
var folderSteps = [][2]string{
	{"a.conf=1 off/b.conf=2 own/c=3", "a.conf=1 off/ off/b.conf=2 own/ own/c=3"},
	{"off.b.conf=2 x/y/z=4", "off.b.conf=2 own/ x/ x/y/ x/y/z=4"}, // the same key, flat
	{"off/b.conf=2 x=5", "off/ off/b.conf=2 own/ x=5"},
	{".htaccess=1 .well-known/a=2 x/.htaccess=3 x/.env=4", ".htaccess=1 .well-known/ .well-known/a=2 own/ x/ x/%2Eenv=4 x/.htaccess=3"},
	{".htaccess=5 x/.well-known/a=6", ".htaccess=5 own/ x/ x/.well-known/ x/.well-known/a=6"},
	{"x/y=6 a.b/c=7", "a.b/ a.b/c=7 own/ x/ x/y=6"},
	{"a%2Eb/c=8", "a.b/ a.b/c=8 own/"}, // another key for the same file
}

func TestWholeFilesArriveInTheirFolders(t *testing.T) {
	t.Parallel()
	n, running, restarted := clitest.StartNode(t), t.TempDir(), t.TempDir()
	if err := errors.Join(os.Mkdir(running+"/own", 0o700), os.Mkdir(restarted+"/own", 0o700)); err != nil {
		t.Fatal(err)
	}
	s := startSync(t, n.NATSURL(), "app.>", running)
	for _, step := range folderSteps {
		storeFiles(t, n, strings.Fields(step[0])...)
		s.Await(step[1], func() bool { return tree(running) == step[1] })
		if mustSync(t, n, "app.>", restarted); tree(restarted) != step[1] {
			t.Fatalf("after a restart, the directory has %s; want %s", tree(restarted), step[1])
		}
	}
	s.Stop()

	clitest.WriteFile(t, restarted+"/a.b/mine", "9")
	storeFiles(t, n, "k=1")
	if mustSync(t, n, "app.>", restarted); tree(restarted) != "a.b/ a.b/mine=9 k=1 own/" {
		t.Errorf("the directory has %s; want the folder with another's file to stay", tree(restarted))
	}
}

func TestCheckSeesFoldersAndRejectionRestoresThem(t *testing.T) {
	t.Parallel()
	for _, copied := range []bool{false, true} {
		n, dir, seen := clitest.StartNode(t), t.TempDir(), t.TempDir()
		if err := os.Mkdir(dir+"/own", 0o700); err != nil {
			t.Fatal(err)
		}
		checked := map[bool]string{false: dir, true: pathPlaceholder}[copied]
		for _, step := range folderSteps {
			before := tree(dir)
			storeFiles(t, n, strings.Fields(step[0])...)
			code, output := syncOnce(t, n, "app.>", dir, "--check", "rm -rf "+seen+"/copy && cp -RL "+checked+" "+seen+"/copy && false")
			if code == cli.OK || tree(seen+"/copy") != step[1] || tree(dir) != before {
				t.Fatalf("the check saw %s, and left %s; want %s, and %s\n%s", tree(seen+"/copy"), tree(dir), step[1], before, output)
			}
			if mustSync(t, n, "app.>", dir, "--check", "test -d "+checked); tree(dir) != step[1] {
				t.Fatalf("the directory has %s; want %s", tree(dir), step[1])
			}
		}
	}
}

// TestUnescapedNamesReplaceTheOldCopies starts with the directory that 0.22 wrote.
func TestUnescapedNamesReplaceTheOldCopies(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	storeFiles(t, n, ".htaccess=1", ".well-known/a=2", "*.pem=3")
	must(t, errors.Join(os.Mkdir(dir+"/%2Ewell-known", 0o700), os.Mkdir(filepath.Dir(filepath.Join(dir, listName)), 0o700)))
	for name, content := range map[string]string{
		"%2Ehtaccess": "1", "%2Ewell-known/a": "2", "%2A.pem": "3",
		listName: `{"pattern": "app.>", "files": ["%2Ehtaccess", "%2Ewell-known/a", "%2A.pem"], "folders": ["%2Ewell-known"]}`,
	} {
		clitest.WriteFile(t, filepath.Join(dir, name), content)
	}
	s, want := startSync(t, n.NATSURL(), "app.>", dir), keyfile.FileName("*.pem")+"=3 .htaccess=1 .well-known/ .well-known/a=2"
	s.Await(want, func() bool { return tree(dir) == want })
	clitest.WriteFile(t, dir+"/.htaccess", "edited")
	must(t, os.RemoveAll(dir+"/.well-known"))
	s.Await("the repair", func() bool { return tree(dir) == want })
	s.Stop()
}

func TestNothingIsWrittenOutsideTheDirectory(t *testing.T) {
	t.Parallel()
	n, parent, outside := clitest.StartNode(t), t.TempDir(), t.TempDir()
	dir := filepath.Join(parent, "conf") + "/"
	storeFiles(t, n, "../up=1", "/root=2", "sub/a=3")
	if mustSync(t, n, "app.>", dir); tree(dir) != "%2E%2E/ %2E%2E/up=1 %2Eroot=2 sub/ sub/a=3" {
		t.Fatalf("the files are %s; want them all in conf, with escapes", tree(parent))
	}
	clitest.WriteFile(t, outside+"/a", "theirs")
	if err := errors.Join(os.RemoveAll(dir+"sub"), os.Symlink(outside, dir+"sub")); err != nil {
		t.Fatal(err)
	}
	if code, output := syncOnce(t, n, "app.>", dir); code != cli.Usage || !strings.Contains(output, "is a file or a link") {
		t.Errorf("sync through a link exits with %d: %s", code, output)
	}
	storeFiles(t, n, "k=1")
	if mustSync(t, n, "app.>", dir); tree(outside) != "a=theirs" {
		t.Errorf("the linked directory has %s; want it unchanged", tree(outside))
	}
	storeFiles(t, n, "k=1", "k/a=2")
	if code, output := syncOnce(t, n, "app.>", dir); code == cli.OK || !strings.Contains(output, "have the same name, k") {
		t.Errorf("sync of a file and a folder with one name exits with %d: %s", code, output)
	}
}

func TestOverrideTakesThePlaceOfWhatItOverrides(t *testing.T) {
	t.Parallel()
	n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "a.properties")
	put := func(key string, rank form.Place) {
		t.Helper()
		commit(t, n, nats.Operation{Key: key, Value: []byte(key), Form: form.Fields{Place: rank}.Form()})
	}
	for key, rank := range map[string]form.Place{"a.z": 10, "a.y": 20, "a.x": 30, "a.b": 0, "b.x": 1, "b.w": 2, "b.v": 15, "b.z": 0} {
		put(key, rank)
	}
	s := startSync(t, n.NATSURL(), "a.>", "b.>", file)
	s.Await("the layers in order", func() bool { return clitest.ReadFile(file) == "z=b.z\ny=a.y\nx=b.x\nw=b.w\nv=b.v\nb=a.b\n" })
	put("a.v", 15) // only the layer of its rank changes
	s.Await("an override to move", func() bool { return clitest.ReadFile(file) == "z=b.z\nv=b.v\ny=a.y\nx=b.x\nw=b.w\nb=a.b\n" })
	s.Stop()
}

func TestTemplateKeepsTheOrderOfTheFile(t *testing.T) {
	t.Parallel()
	n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "routes.conf")
	for key, rank := range map[string]form.Place{"a.r.z": 10, "a.r.y": 20, "a.r.x": 30, "a.r.b": 0, "a.r.a": 0, "b.r.x": 1, "b.r.w": 2} {
		commit(t, n, nats.Operation{Key: key, Form: form.Fields{Place: rank}.Form()})
	}
	template := clitest.TempFile(t, "t", `{{ range keys "r.*" }}{{ .Name }}{{ end }}`)
	for patterns, want := range map[string]string{"a.>": "zyxab", "a.> b.>": "zyxwab"} {
		if mustSync(t, n, append(strings.Fields(patterns), file, "--template", template)...); clitest.ReadFile(file) != want {
			t.Errorf("with %s, the order is %s; want %s", patterns, clitest.ReadFile(file), want)
		}
	}
}
