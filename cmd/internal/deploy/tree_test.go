package deploy

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/kv/form"
)

func TestPathsBecomePrefixes(t *testing.T) {
	t.Parallel()
	dir := clitest.WriteTree(t,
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
	files, err := readTree(t.Context(), clitest.WriteTree(t, "example.org.yaml", "a%2541: 1"), "app", nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := files.entries["app.example.org.a%41"].Spelling; got != form.InnerDot(2) {
		t.Errorf("the spelling is %v, want 2", got)
	}
}

func TestTreeNamesEveryBadFileAndSkippedEnvFiles(t *testing.T) {
	t.Parallel()
	_, err := readTree(t.Context(), clitest.WriteTree(t, "a.json", "{", "ok.yaml", "a: 1", "ok.b.yaml", "a: 1", "ok-b.yaml", "b: 1", "sub/z.toml", "="), "app", nil)
	clitest.WantMatch(t, fmt.Sprint(err), `^.*a.json: .*\n.*ok-b.yaml and .*ok.b.yaml would both hold the keys under app.ok-b;.*\n.*z.toml: .*$`)
	dir := clitest.WriteTree(t, "a.yaml", "a: 1", "b.json", "", "web/.env", "A=1", ".env.local", "A=1", ".envrc", "")
	files, err := readTree(t.Context(), dir, "app", nil)
	if want := []string{filepath.Join(dir, ".env.local"), filepath.Join(dir, "web", ".env")}; err != nil || !slices.Equal(files.skippedEnv, want) {
		t.Fatalf("got %+v, %v; want it to skip %q", files, err, want)
	}
}
