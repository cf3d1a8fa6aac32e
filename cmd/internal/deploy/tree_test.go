package deploy

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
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

func TestTreeNamesEveryBadFile(t *testing.T) {
	t.Parallel()
	_, err := readTree(t.Context(), clitest.WriteTree(t, "a.json", "{", "ok.yaml", "a: 1", "ok.b.yaml", "a: 1", "ok-b.yaml", "b: 1", "sub/z.toml", "="), "app", nil)
	clitest.WantMatch(t, fmt.Sprint(err), `^.*a.json: .*\n.*ok-b.yaml and .*ok.b.yaml would both hold the keys under app.ok-b;.*\n.*z.toml: .*$`)
}

// wantTreeKeys checks the keys of a tree. Those of whole files end with a star.
func wantTreeKeys(t *testing.T, files *tree, want string) {
	t.Helper()
	keys := slices.Sorted(maps.Keys(files.entries))
	for i, key := range keys {
		if files.entries[key].Place() == form.WholeFile {
			keys[i] += "*"
		}
	}
	if got := strings.Join(keys, " "); got != want {
		t.Errorf("the keys are %s\nwant %s", got, want)
	}
}

func mustReadTree(t *testing.T, from string, raw []string, exclude ...string) *tree {
	t.Helper()
	files, err := readTree(t.Context(), from, "app", raw, exclude...)
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// createLinks creates symbolic links in dir. Their paths alternate with their targets.
func createLinks(t *testing.T, dir string, links ...string) {
	t.Helper()
	for l := range slices.Chunk(links, 2) {
		if err := os.Symlink(l[1], filepath.Join(dir, l[0])); err != nil {
			t.Fatal(err)
		}
	}
}

func TestListsAndSeveralDocumentsStayWhole(t *testing.T) {
	t.Parallel()
	dir := clitest.WriteTree(t, "k8s/web.yaml", "a: 1\n---\nb: 2\n", "k8s/web.prod.yaml", "---\na: 1\n---\n", "hosts.json", "[]")
	wantTreeKeys(t, mustReadTree(t, dir, nil), "app.hosts.json* app.k8s.web-prod.a app.k8s.web.yaml*")
	wantTreeKeys(t, mustReadTree(t, filepath.Join(dir, "k8s/web.yaml"), nil), "app.web.yaml*")
}

func TestHiddenAndExcludedFiles(t *testing.T) {
	t.Parallel()
	dir := clitest.WriteTree(t, "a/.htaccess", "x", ".well-known/app/links.json", `{"a": 1}`, ".well-known/.x", "", "a/.well-known", "", ".htaccess/x", "",
		".git/HEAD", "", "a/.gitkeep", "", ".a", "", ".b", "", "z/.env", "", ".idea/x", "", "docs/x", "", "a/docs/x", "", "a/README.md", "", "b/x", "", "a/b/x", "")
	createLinks(t, dir, "dangling", "nowhere")
	_, err := readTree(t.Context(), dir, "app", nil)
	clitest.WantMatch(t, fmt.Sprint(err), `pass --exclude dangling$`)
	files := mustReadTree(t, dir, nil, ".idea", "docs/", "*.md", "a/b", "dangling")
	wantTreeKeys(t, files, "app..well-known.app.links.json* app.a..htaccess* app.b.x*")
	if got, want := files.someHidden(), "z/.env, .a, .b, .htaccess, .well-known/.x and 1 more"; got != want {
		t.Errorf("it names %s, want %s", got, want)
	}
	wantTreeKeys(t, mustReadTree(t, filepath.Join(dir, "a/.htaccess"), nil), "app..htaccess*")
}

func TestLinksStayInTheVisiblePartOfAWorkTree(t *testing.T) {
	t.Parallel()
	const outside, hidden = "outside the Git work tree", "is hidden"
	for name, c := range map[string]struct {
		from  string
		links []string
		want  string // in the error; empty if there is none
	}{
		"to a neighbor":           {"repo/config", []string{"repo/config/x", "../common"}, ""},
		"from a submodule":        {"repo/module", []string{"repo/module/x", "../common/a"}, ""},
		"inside a hidden tree":    {"repo/.deploy", []string{"repo/.deploy/x", "a"}, ""},
		"to .htaccess":            {"repo/config", []string{"repo/config/x", "../.htaccess"}, ""},
		"into the work tree":      {"x/config", []string{"x", "repo"}, ""},
		"without Git":             {"volume", []string{"volume/..data", "..1", "volume/a", "..data/a", "volume/x", "../secrets"}, ""},
		"to a file outside":       {"repo/config", []string{"repo/config/x", "../../secrets/a"}, outside},
		"to a similar name":       {"repo/config", []string{"repo/config/x", "../../repo2"}, outside},
		"in a chain":              {"repo/config", []string{"repo/config/x", "../y/a", "repo/y", "../secrets"}, outside},
		"in a linked folder":      {"repo/config", []string{"repo/config/x", "../common", "repo/common/y", "../../secrets"}, outside},
		"as the path":             {"repo/x", []string{"repo/x", "../secrets"}, outside},
		"above the path":          {"repo/x/a", []string{"repo/x", "../secrets"}, outside},
		"before two dots":         {"repo/x/../secrets/a", []string{"repo/x", "../secrets"}, outside},
		"behind a link from afar": {"x", []string{"x", "repo/y", "repo/y", "../secrets"}, outside},
		"to .git":                 {"repo/config", []string{"repo/config/x", "../.git/config"}, hidden},
		"to a hidden folder":      {"repo/x", []string{"repo/x", ".deploy"}, hidden},
		"to .env in a chain":      {"repo/config", []string{"repo/config/x", "../y", "repo/y", ".env"}, hidden},
		"to a hidden parent":      {"repo/.deploy/conf", []string{"repo/.deploy/conf/x", "../a"}, hidden},
		"as a hidden tree":        {"repo/.deploy/x", []string{"repo/.deploy/x", "a"}, hidden},
		"up in a hidden tree":     {"repo/.deploy", []string{"repo/.deploy/conf/x", "../a"}, ""},
		"out of a hidden tree":    {"repo/.deploy", []string{"repo/.deploy/x", "../.env"}, hidden},
	} {
		dir := clitest.WriteTree(t, "repo/.git/config", "", "repo/.env", "", "repo/.htaccess", "", "repo/.deploy/a", "", "repo/config/a", "",
			"repo/.deploy/conf/b", "", "repo/common/a", "", "repo/module/.git", "", "repo2/a", "", "secrets/a", "", "volume/..1/a", "")
		createLinks(t, dir, c.links...)
		_, err := readTree(t.Context(), dir+"/"+c.from, "app", nil)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("a link %s gives the error %v, want %q", name, err, c.want)
		}
	}
}

func TestFourthRule(t *testing.T) {
	t.Parallel()
	const toWhole, toKeys = "would become one key", "would become keys"
	type files = []string
	unplaced := func(f form.Form) form.Form { return f.WithoutLayout() }
	byHand := func(form.Form) form.Form { return form.Form{} }
	for name, c := range map[string]struct {
		before, after files
		single        bool // the first file is passed alone
		rawBefore     []string
		rawAfter      []string
		stored        func(form.Form) form.Form // changes the stored forms
		sealed        string                    // a stored key
		patterns      []string
		want          string // in the error; empty if there is none
	}{
		"an edit":                 {before: files{"a.yaml", "{k: 1, yaml: 1}", "b.json", "[1]"}, after: files{"a.yaml", "j: 1", "b.json", "[2]"}},
		"a second document":       {before: files{"d/a.yaml", "k: {j: 1}"}, after: files{"d/a.yaml", "k: 1\n---\nj: 1"}, want: toWhole},
		"a list, alone":           {before: files{"a.yaml", "k: 1"}, after: files{"a.yaml", "[1]"}, single: true, want: toWhole},
		"a map, alone":            {before: files{"a.yaml", "[1]"}, after: files{"a.yaml", "k: 1"}, single: true, want: toKeys},
		"an empty map":            {before: files{"a.json", "[1]"}, after: files{"a.json", "{}", "b", ""}, want: toKeys},
		"--raw comes":             {before: files{"a.env", "K=1"}, after: files{"a.env", "K=1"}, rawAfter: files{"*"}, want: toWhole},
		"--raw goes":              {before: files{"a.env", "K=1"}, after: files{"a.env", "K=1"}, rawBefore: files{"*"}, want: toKeys},
		"--raw, beside a file":    {before: files{"a.yaml", "k: 1", "a.b.yaml", "k: 1"}, after: files{"a.yaml", "k: 1", "a.b.yaml", "k: 1"}, rawAfter: files{"a.b.*"}, want: toWhole},
		"an entry in its key":     {before: files{"a.yaml", "yaml: 1"}, after: files{"a.yaml", "[1]"}, want: toWhole},
		"its key for an entry":    {before: files{"a.yaml", "[1]"}, after: files{"a.yaml", "yaml: 1"}, want: toKeys},
		"only a sealed entry":     {before: files{"a.yaml", "k: 1"}, after: files{"a.yaml", "[1]"}, sealed: "app.a.k", want: toWhole},
		"keys without places":     {before: files{"a.yaml", "k: 1"}, after: files{"a.yaml", "[1]"}, stored: unplaced, want: toWhole},
		"a file without its mark": {before: files{"a.yaml", "[1]"}, after: files{"a.yaml", "k: 1"}, stored: unplaced, want: toKeys},
		"a file from put":         {before: files{"a.yaml", "[1]"}, after: files{"a.yaml", "k: 1"}, stored: byHand, want: toKeys},
		"keys from put":           {before: files{"a.yaml", "k: 1"}, after: files{"a.yaml", "[1]"}, stored: byHand},
		"a list beside a folder":  {before: files{"a/b.yaml", "k: 1", "a/c", ""}, after: files{"a/b.yaml", "j: 1", "a.yaml", "[1]"}},
		"a neighbor":              {before: files{"a.b.yaml", "k: 1"}, after: files{"a.b.yaml", "k: 1", "a.yaml", "k: 1"}, want: "would move to app.a-b"},
		"a mark":                  {before: files{"a/b", "1"}, after: files{"a/b", "1"}, stored: unplaced, patterns: files{"app.>"}, want: "a/b in place of a.b"},
		"a mark, in its folder":   {before: files{"a/b", "1"}, after: files{"a/b", "1"}, stored: unplaced, patterns: files{"app.a.>"}},
	} {
		read := func(files, raw []string) *tree {
			from := clitest.WriteTree(t, files...)
			if c.single {
				from = filepath.Join(from, files[0])
			}
			return mustReadTree(t, from, raw)
		}
		before, after, plan := read(c.before, c.rawBefore), read(c.after, c.rawAfter), &planner.Plan{}
		for key, e := range before.entries {
			old := nats.Change{Key: key, Value: e.Value, Form: e.Form}
			if old.Place() == 0 {
				old.SetPlace(1)
			}
			if c.stored != nil {
				old.Form = c.stored(old.Form)
			}
			if key == c.sealed {
				plan.Sealed, plan.KeptSealed = []nats.Change{old}, []string{key}
				continue
			}
			next, stays := after.entries[key]
			plan.Change(old, nats.Operation{Key: key, Value: next.Value, Form: next.Form, Delete: !stays})
		}
		for key, e := range after.entries {
			if before.files[key] == "" {
				plan.Changes = append(plan.Changes, planner.Change{Operation: nats.Operation{Key: key, Value: e.Value, Form: e.Form}})
			}
		}
		plan.Sort()
		if err := checkFiles(after, plan, c.patterns, false); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: the error is %v, want %q", name, err, c.want)
		}
		if err := checkFiles(after, plan, c.patterns, true); err != nil {
			t.Errorf("%s, with --retype: %v", name, err)
		}
	}
}
