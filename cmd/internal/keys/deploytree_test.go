package keys

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// writeTree returns a directory with files, whose paths alternate with their contents.
func writeTree(t *testing.T, files ...string) string {
	t.Helper()
	dir := t.TempDir()
	for i := 0; i < len(files); i += 2 {
		path := filepath.Join(dir, files[i])
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		clitest.WriteFile(t, path, files[i+1])
	}
	return dir
}

func TestPathsBecomePrefixes(t *testing.T) {
	t.Parallel()
	dir := writeTree(t,
		"env/prod.yaml", "{port: 80, zip: '01234'}", "worker.env", "TF_VAR_zone=b", "empty.yaml", "",
		"example.org/tls.json", `{"a.b": {"on": true}}`, "nginx/site.conf", "listen 80;", "nginx/raw.yaml", "a: 1", "other/list.json", "[1]",
		".git/HEAD", "x", "env/.hidden.yaml", "a: 1")
	for from, want := range map[string]string{
		dir: "app.env.prod.port=80 json plain; app.env.prod.zip=01234 string plain; app.example.org.tls.a.b.on=true json 2,5; " +
			"app.nginx.raw.yaml=a: 1 string 1; app.nginx.site.conf=listen 80; string 1; app.other.list.json=[1] string 1; app.worker.TF_VAR_zone=b  variable",
		filepath.Join(dir, "env/prod.yaml"):   "app.port=80 json plain; app.zip=01234 string plain",
		filepath.Join(dir, "nginx/site.conf"): "app.site.conf=listen 80; string 1",
	} {
		files, err := readTree(t.Context(), from, "app", []string{"raw.*", "other/*"})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, key := range slices.Sorted(maps.Keys(files.entries)) {
			e := files.entries[key]
			got = append(got, fmt.Sprintf("%s=%s %v %v", key, e.Value, e.Type, e.Spelling))
		}
		if text := strings.Join(got, "; "); text != want {
			t.Errorf("%s gives %s\nwant %s", from, text, want)
		}
	}
}

// A name with an escape clears its key's spelling, which must not combine with that of the path.
func TestDottedPathMakesNoVariable(t *testing.T) {
	t.Parallel()
	files, err := readTree(t.Context(), writeTree(t, "example.org.yaml", "a%2541: 1"), "app", nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := files.entries["app.example.org.a%41"].Spelling; got != form.InnerDot(2) {
		t.Errorf("the spelling is %v, want 2", got)
	}
}

func TestDeployOfAnExportedDirectoryKeepsItsKeys(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	for _, key := range []string{"app..htpasswd", "app.db:5432", "app.site.conf", "app.web.json"} {
		clitest.Put(t, n, key, "v")
	}
	before, dir := values(t, n), t.TempDir()+"/"
	term.run(cli.OK, "export", "app.>", dir)
	out := term.run(cli.OK, "deploy", dir, "--prefix=app", "--raw=*.json", "--raw=*.conf", "--raw=config/web.json")
	term.want(out, `--raw config/web.json matches no file`)
	if strings.Count(out, "matches no file") != 1 {
		t.Errorf("a glob that matches is named:\n%s", out)
	}
	clitest.Delete(t, n, "locks.app.deploy.record.app")
	wantValues(t, n, before)
}

func TestDeployRejectsABadTreeWhole(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	clitest.Put(t, n, "app.k", "v")
	loop := writeTree(t, "a.yaml", "k: 1")
	if err := os.Symlink(".", filepath.Join(loop, "self")); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]string{
		writeTree(t, "a.yaml", "k: 1", "z.yaml", "a: 1\nb: ["):                      `z.yaml: .*line \d`,
		writeTree(t, "env/prod.yaml", "a: 1\nb: 1", "env.yaml", "\n\nprod: {b: 1}"): `env.yaml, line 3: app.env.prod.b is also set by \S+prod.yaml, line 2;`,
		writeTree(t, "hosts.json", "[1]"):                                           `hosts.json: .*pass --raw hosts.json;`,
		writeTree(t, "a.yaml", "k: 1", "logo.png", strings.Repeat("v", 2<<20)):      `logo.png: the value of app.logo.png is 2097152 bytes`,
		writeTree(t, ".hidden", "x", "empty.yaml", ""):                              `contains no keys`,
		loop:                           `self links to a directory that contains it`,
		filepath.Join(loop, "missing"): `missing`,
		configFile(t, 4097, "v"):       `too large for one revision.*nothing was changed.*each folder under its own prefix\n$`,
	} {
		term.want(term.run(cli.Usage, "deploy", dir, "--prefix", "app"), want)
	}
	good := writeTree(t, "a.yaml", "k: 1")
	for flags, want := range map[string]string{
		"":                             `pass --prefix`,
		"--prefix >":                   `pass --prefix`,
		"--prefix app --raw [":         `--raw is`,
		"--prefix app --expect 2":      `need --rollout`,
		"--prefix app --rollout s.>":   `not a valid report prefix`,
		"--prefix app --exit-code":     `needs --dry-run`,
		"--prefix app --kv-root other": `without --watch-root`,
		"--prefix app -m " + strings.Repeat("m", 257): `message is 257 bytes`,
	} {
		term.want(term.run(cli.Usage, append([]string{"deploy", good}, strings.Fields(flags)...)...), want)
	}
	wantValues(t, n, "app.k=v ")
}

func TestTreeNamesEveryBadFileAndSkippedEnvFiles(t *testing.T) {
	t.Parallel()
	_, err := readTree(t.Context(), writeTree(t, "a.json", "{", "ok.yaml", "a: 1", "ok.b.yaml", "a: 1", "ok-b.yaml", "b: 1", "sub/z.toml", "="), "app", nil)
	terminal{T: t}.want(fmt.Sprint(err), `^.*a.json: .*\n.*ok-b.yaml and .*ok.b.yaml would both hold the keys under app.ok-b;.*\n.*z.toml: .*$`)
	dir := writeTree(t, "a.yaml", "a: 1", "b.json", "", "web/.env", "A=1", ".env.local", "A=1", ".envrc", "")
	files, err := readTree(t.Context(), dir, "app", nil)
	if want := []string{filepath.Join(dir, ".env.local"), filepath.Join(dir, "web", ".env")}; err != nil || !slices.Equal(files.skippedEnv, want) {
		t.Fatalf("got %+v, %v; want it to skip %q", files, err, want)
	}
}
