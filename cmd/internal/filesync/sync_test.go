package filesync

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/node"
)

func startSync(t *testing.T, url string, args ...string) *clitest.Command {
	t.Helper()
	return clitest.Start(t, Sync, url, args...)
}

// syncOnce runs watchcast sync --once, and returns its exit code and standard error.
func syncOnce(t *testing.T, n *node.Node, args ...string) (code int, output string) {
	t.Helper()
	var stderr bytes.Buffer
	code = Sync(t.Context(), append([]string{"-s", n.NATSURL(), "--once"}, args...), io.Discard, &stderr)
	return code, stderr.String()
}

func mustSync(t *testing.T, n *node.Node, args ...string) {
	t.Helper()
	if code, output := syncOnce(t, n, args...); code != cli.OK {
		t.Fatalf("exit code %d: %s", code, output)
	}
}

// TestSyncReplacesFileAtomically: a file is replaced by a new one with the same mode, and only if
// its content changes. A symbolic link is kept. New files are readable only by their owner.
func TestSyncReplacesFileAtomically(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	file, link := filepath.Join(dir, "app.env"), filepath.Join(dir, "link.env")
	stat := func() fs.FileInfo {
		t.Helper()
		info, err := os.Stat(file)
		if err != nil {
			t.Fatal(err)
		}
		return info
	}
	clitest.Put(t, n, "app.db.host", "it's home")
	mustSync(t, n, "app.>", file)
	first := stat()
	if first.Mode() != 0o600 || !strings.Contains(clitest.ReadFile(file), `DB_HOST="it's home"`) {
		t.Errorf("the new file has mode %v and %s", first.Mode(), clitest.ReadFile(file))
	}
	if err := os.Chmod(file, 0o640); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(file, link); err != nil {
		t.Fatal(err)
	}
	clitest.Put(t, n, "app.db.host", "it's home") // the same value again
	mustSync(t, n, "app.>", link)
	if !os.SameFile(first, stat()) {
		t.Error("the file was replaced without a change")
	}
	old, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	clitest.Put(t, n, "app.db.host", "new")
	mustSync(t, n, "app.>", link)
	if was, err := io.ReadAll(old); err != nil || !strings.Contains(string(was), "home") {
		t.Errorf("reading through the old descriptor = %q, %v; want the old content", was, err)
	}
	if info, err := os.Lstat(link); err != nil || info.Mode()&fs.ModeSymlink == 0 ||
		stat().Mode() != 0o640 || !strings.Contains(clitest.ReadFile(file), "DB_HOST=new\n") {
		t.Errorf("the link is %v, %v; the file has mode %v and %s", info, err, stat().Mode(), clitest.ReadFile(file))
	}
	mustSync(t, n, "app.>", "--mode", "644", filepath.Join(dir, "app.json"))
	if info, err := os.Stat(filepath.Join(dir, "app.json")); err != nil || info.Mode() != 0o644 {
		t.Errorf("with --mode the file is %v, %v; want mode 0644", info, err)
	}
}

// TestSyncCoalescesChanges: 10,000 simultaneous changes cause one run of the command, which sees
// all of them.
func TestSyncCoalescesChanges(t *testing.T) {
	t.Parallel()
	const keys, batch = 10_000, 100
	n, dir := clitest.StartNode(t), t.TempDir()
	proxy := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	clitest.Put(t, n, "app.k", "first")
	file, runs := filepath.Join(dir, "app.properties"), filepath.Join(dir, "runs")
	s := startSync(t, proxy.URL(), "app.>", file, "--", "sh", "-c", `grep -c = "$0" >> "$1"`, file, runs)
	s.Await("the first run", func() bool { return clitest.ReadFile(runs) == "1\n" })
	proxy.Refuse() // so that all arrive together, however slow the disk is
	for i := 0; i < keys; i += batch {
		var all []node.Op
		for k := range batch {
			all = append(all, node.OpPut(fmt.Sprint("app.", i+k), []byte("v")))
		}
		if _, err := n.Batch(t.Context(), all); err != nil {
			t.Fatal(err)
		}
	}
	proxy.Allow()
	s.Await("the second run", func() bool { return strings.Count(clitest.ReadFile(runs), "\n") > 1 })
	s.Stop()
	if got := clitest.ReadFile(runs); got != "1\n10001\n" {
		t.Errorf("key counts seen by the command = %q, want 1 and 10001", got)
	}
}

// TestSyncRetriesCommand: a failed command is retried until it succeeds, even after a restart that
// finds the files up to date.
func TestSyncRetriesCommand(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	for _, path := range []string{dir + "/conf/", dir + "/app.json"} {
		ok, runs := path[:len(path)-1]+".ok", path[:len(path)-1]+".runs"
		args := []string{"app.>", path, "--strings", "--", "sh", "-c", `echo run >> "$0"; test -e "$1"`, runs, ok}
		if code, output := syncOnce(t, n, args...); code != cli.Failed || !strings.Contains(output, "sh failed: exit status 1") {
			t.Errorf("exit code %d, stderr %q", code, output)
		}
		s := startSync(t, n.NATSURL(), args...)
		s.Await("another two runs", func() bool { return strings.Count(clitest.ReadFile(runs), "run") > 2 })
		clitest.WriteFile(t, ok, "")
		s.Await("the command has succeeded", func() bool {
			for _, mark := range []string{dir + "/conf/" + sideName(dueMark, ""), dir + "/" + sideName(dueMark, "app.json")} {
				if _, err := os.Stat(mark); err == nil {
					return false
				}
			}
			return true
		})
		s.AwaitStderr("the files match the keys again, and sh succeeded\n")
		clitest.Put(t, n, "app.a", path)
		s.Await("a run after a change", func() bool { return strings.Count(s.Stderr.String(), "written") > 0 })
		s.Stop()
		if output := s.Stderr.String(); strings.Count(output, "succeeded") != 1 {
			t.Errorf("want one success in the log:\n%s", output)
		}
		mustSync(t, n, args...)
		before := clitest.ReadFile(runs)
		mustSync(t, n, args...)
		if clitest.ReadFile(runs) != before {
			t.Error("the command ran although nothing changed")
		}
	}
}

// TestSyncWithoutNode: the files stay while no node is reachable, and a sync that starts then
// catches up later.
func TestSyncWithoutNode(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	proxy := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	clitest.Put(t, n, "app.a", "1")
	mustSync(t, n, "app.>", dir)
	proxy.Refuse()
	var stderr bytes.Buffer
	code := Sync(t.Context(), []string{"-s", proxy.URL(), "--wait", "50ms", "app.>", dir}, io.Discard, &stderr)
	if code != cli.Failed || !strings.Contains(stderr.String(), "no node replied within 50ms") {
		t.Errorf("exit code %d, stderr %q", code, &stderr)
	}
	s := startSync(t, proxy.URL(), "app.>", dir)
	s.AwaitStderr("waiting for a node")
	if got := files(t, dir); got != "a=1 " {
		t.Errorf("without a node, files = %s; want a=1", got)
	}
	clitest.Put(t, n, "app.b", "2")
	clitest.Delete(t, n, "app.a")
	proxy.Allow()
	s.Await("the changes", func() bool { return files(t, dir) == "b=2 " })
	s.Stop()
}

// TestSyncNameCollision: two keys that map to one name cause an error that lists both. The old file
// stays until one is deleted.
func TestSyncNameCollision(t *testing.T) {
	t.Parallel()
	n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "app.env")
	clitest.Put(t, n, "app.db.host", "1")
	s := startSync(t, n.NATSURL(), "app.>", file)
	s.Await("the file", func() bool { return strings.Contains(clitest.ReadFile(file), "DB_HOST=1\n") })
	clitest.Put(t, n, "app.db-host", "2")
	s.AwaitStderr("the keys app.db-host and app.db.host have the same name, DB_HOST")
	if !strings.Contains(clitest.ReadFile(file), "DB_HOST=1\n") {
		t.Errorf("the file contains %s, want DB_HOST=1", clitest.ReadFile(file))
	}
	clitest.Delete(t, n, "app.db.host")
	s.Await("the other key", func() bool { return strings.Contains(clitest.ReadFile(file), "DB_HOST=2\n") })
	s.Stop()
}

// TestSyncRejectsBadFlags: invalid flags are rejected before anything is written or a node is
// contacted.
func TestSyncRejectsBadFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	clitest.WriteFile(t, dir+"/bad.tmpl", "a\n{{ kex \"a\" }}")
	clitest.WriteFile(t, dir+"/good.tmpl", "a")
	clitest.WriteFile(t, dir+"/file", "a")
	log, err := os.Create(dir + "/deploy.log")
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	for link, file := range map[string]string{"/link.tmpl": "good.tmpl", "/log": "log2", "/log2": fmt.Sprint("/dev/fd/", log.Fd())} {
		if err := os.Symlink(file, dir+link); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ args, want string }{
		{"app.> conf", `cannot determine the format of "conf"; end the name with .json, .yaml, .yml, .toml, .env or .properties; for a directory, end the path with /`},
		{"app.> " + dir + "/none/conf/", "there is no directory " + dir + "/none; create it first"},
		{"app.> " + dir + "/none/a.json", "there is no directory " + dir + "/none; create it first"},
		{"app.> " + dir + "/file/", "is not a usable directory"},
		{"app.> " + dir + " --template " + dir + "/good.tmpl", "a template renders one file"},
		{"app.> " + dir + "/a --template " + dir + "/none.tmpl", "none.tmpl: no such file"},
		{"app.> " + dir + "/a --template " + dir + "/bad.tmpl", `bad.tmpl:2: function "kex" not defined`},
		{"app.> " + dir + "/good.tmpl --template " + dir + "/good.tmpl", "good.tmpl is the template itself; pass the path of another file"},
		{"app.> " + dir + "/link.tmpl --template " + dir + "/good.tmpl", "link.tmpl is the template itself"},
		{fmt.Sprint("app.> /dev/fd/", log.Fd(), " --template ", dir, "/good.tmpl"), "is not a regular file; pass another name"},
		{"app.> " + dir + "/log --template " + dir + "/good.tmpl", "/log is not a regular file; pass another name"},
		{"app.> /dev/null --template " + dir + "/good.tmpl", "/dev/null is not a regular file; pass another name"},
		{"app. " + dir, `write 'app.>'`},
		{"app.> a.json --mode 0999", "--mode is 0999"},
		{"app.> a.json --wait=-1s", "--wait is -1s"},
		{"app.> conf/ nginx", "put -- before a command"},
		{"app.> conf/ --", "there is no command after --"},
	} {
		var stderr bytes.Buffer
		code := Sync(t.Context(), append([]string{"-s", "nats://127.0.0.1:1"}, clitest.Fields(c.args)...), io.Discard, &stderr)
		if code != cli.Usage || !strings.Contains(stderr.String(), c.want) || strings.Count(stderr.String(), "\n") != 1 {
			t.Errorf("%s: exit code %d, stderr %q; want %s", c.args, code, &stderr, c.want)
		}
	}
}

// resolvedTempDir returns a temporary directory as sync prints it, without symbolic links such as
// /var on macOS.
func resolvedTempDir(t *testing.T) string {
	t.Helper()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestSyncEmptiesNothing: if no key matches, as with a misspelled pattern, or a template produces
// no output, the files stay and the command does not run. With --allow-empty, they are emptied.
func TestSyncEmptiesNothing(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), resolvedTempDir(t)
	file, conf, ran := dir+"/prod.env", dir+"/conf/", dir+"/ran"
	clitest.WriteFile(t, dir+"/none.tmpl", `{{ range keys "b.*" }}{{ .Value }}{{ end }}`+"\n")
	clitest.WriteFile(t, file, "OLD=1\n")
	clitest.Put(t, n, "app.a", "1")
	mustSync(t, n, "app.>", conf)
	reload := []string{"--", "touch", ran}
	for _, c := range []struct{ args, want string }{
		{"ap.> " + file, `no key matches "ap.>", so ` + file + " is left unchanged; correct the pattern, check that this is the right cluster, or pass --allow-empty\n"},
		{"ap.> " + file + " --template " + dir + "/none.tmpl", `no key matches "ap.>", so `},
		{"app.> " + file + " --template " + dir + "/none.tmpl", "the template produced no output, so " + file + " is left unchanged"},
		{"app " + file, "correct the pattern (for the keys under it, pass 'app.>'), check"},
		{"ap.> " + dir + "/new.json", `no key matches "ap.>", so `},
		{"ap.> " + dir + "/new.conf --template " + clitest.TempFile(t, "tmpl", `{{ key "port" "80" }}`), `no key matches "ap.>", so `},
		{"ap.> " + dir + "/new/", `no key matches "ap.>", so `},
	} {
		code, output := syncOnce(t, n, append(clitest.Fields(c.args), reload...)...)
		if code != cli.Failed || !strings.Contains(output, c.want) || strings.Count(output, "\n") != 1 {
			t.Errorf("%s: exit code %d, stderr %q; want %s", c.args, code, output, c.want)
		}
	}
	if made, err := filepath.Glob(dir + "/new*"); err != nil || len(made) > 0 {
		t.Errorf("a pattern without keys created %v, %v", made, err)
	}
	s := startSync(t, n.NATSURL(), "app.>", conf)
	clitest.Delete(t, n, "app.a")
	s.AwaitStderr(`no key matches "app.>", so ` + conf + " is left unchanged")
	if clitest.ReadFile(file) != "OLD=1\n" || files(t, conf) != "a=1 " || clitest.ReadFile(ran) == "" {
		t.Errorf("file = %q, directory = %s, command output = %q; want the files unchanged and the command run", clitest.ReadFile(file), files(t, conf), clitest.ReadFile(ran))
	}
	clitest.Put(t, n, "app.b", "2")
	s.Await("the next key", func() bool { return files(t, conf) == "b=2 " })
	s.Stop()
	clitest.Delete(t, n, "app.b")
	mustSync(t, n, "app.>", conf, "--allow-empty")
	mustSync(t, n, "app.>", file, "--allow-empty")
	if clitest.ReadFile(file) != "" || files(t, conf) != "" {
		t.Errorf("with --allow-empty, file = %q and directory = %s; want both empty", clitest.ReadFile(file), files(t, conf))
	}
}

// Docker creates a directory if the source of a mount is missing.
func TestDirectoryNamedLikeFileIsRejected(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.a", "1")
	for name, want := range map[string]int{
		"app.env": cli.Usage, ".env": cli.Usage, "app.yml": cli.Usage, "app.env/": cli.OK, "conf.d": cli.OK, "env": cli.OK, ".": cli.OK,
	} {
		dir := t.TempDir() + "/" + name
		must(t, os.MkdirAll(dir, 0o755))
		if code, output := syncOnce(t, n, "app.>", dir); code != want || (files(t, dir) == "a=1 ") != (want == cli.OK) {
			t.Errorf("%s: exit code %d, stderr %q, files %q; want %d, and the key's file only on success", name, code, output, files(t, dir), want)
		}
	}
}
