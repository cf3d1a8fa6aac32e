package filesync

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestTemplate: each function of a template.
func TestTemplate(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	for key, value := range map[string]string{
		"app.db.host": "localhost", "app.servers.a": "10.0.0.1", "app.servers.b": "10.0.0.2", "app.servers.b.weight": "5",
		"app.title": `say "<hi>"`, "app.limits": `{"size": 1234567890123456789, "names": ["x"]}`, "app.list": "a,b",
		"app.rule.10": "", "app.rule.9": "", "app.rule.011": "", "app.rule.a10": "", "app.rule.a2": "", "app.app.title": "nested",
		"app.my host": "h", "app.100%": "all",
	} {
		clitest.Put(t, n, key, value)
	}
	path := filepath.Join(dir, "out")
	for template, want := range map[string]string{
		`{{ key "db.host" }}:{{ key "db.port" "5432" }}`:                                             "localhost:5432",
		`{{ range keys "servers.*" }}{{ .Key }} {{ .Name }} {{ .Value }};{{ end }}`:                  "servers.a a 10.0.0.1;servers.b b 10.0.0.2;",
		`{{ range keys "rule.*" | sortByNumber }}{{ .Name }} {{ end }}`:                              "9 10 011 a2 a10 ",
		`{{ key "app.title" }} {{ keys "app.*" | join "," }}`:                                        "nested nested",
		`{{ json (key "title") }}`:                                                                   `"say \"<hi>\""`,
		`{{ with parseJSON (key "limits") }}{{ .size }}{{ range .names }} {{ . }}{{ end }}{{ end }}`: "1234567890123456789 x",
		`{{ range split "," (key "list") }}[{{ . }}]{{ end }}`:                                       "[a][b]",
		`{{ key "my host" "-" }} {{ key "my%20host" "-" }} {{ key "100%" "-" }}`:                     "h h all",
	} {
		clitest.WriteFile(t, dir+"/tmpl", template)
		mustSync(t, n, "app.>", path, "--template", dir+"/tmpl")
		if got := clitest.ReadFile(path); got != want {
			t.Errorf("%s rendered %s; want %s", template, got, want)
		}
	}
}

// TestManualTemplateListsDottedNames: the example in docs/guide/sync.md also lists a server whose key
// contains a host name.
func TestManualTemplateListsDottedNames(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.servers.a", "192.0.2.1")
	clitest.Put(t, n, "app.servers.web2.example.com", "192.0.2.2")
	_, section, found := strings.Cut(clitest.ReadFile("../../../docs/guide/sync.md"), "### Templates\n")
	if !found {
		t.Fatal("docs/guide/sync.md has no section on templates")
	}
	clitest.WriteFile(t, dir+"/tmpl", strings.Split(section, "```\n")[1])
	mustSync(t, n, "app.>", dir+"/out", "--template", dir+"/tmpl")
	if got, want := clitest.ReadFile(dir+"/out"), "server 192.0.2.1;\nserver 192.0.2.2;\nlisten 8080;\n"; got != want {
		t.Errorf("the example rendered %q, want %q", got, want)
	}
}

func TestTypedTemplate(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	for key, value := range map[string]string{
		"tag": `"1.27"`, "port": "8080", "debug": "false", "none": "null", "hosts": `["a","b"]`, "db": `{"rate":1e-05,"user":null}`,
		"level.org%2Eexample": "info",
	} {
		clitest.Put(t, n, "app."+key, value)
	}
	for template, want := range map[string]string{
		`nginx:{{ key "tag" }} {{ key "port" }} [{{ key "none" }}] {{ key "hosts" }}`:      `nginx:1.27 8080 [] ["a","b"]`,
		`{{ json (key "tag") }} {{ json (key "port") }} {{ json (key "none") }}`:           `"1.27" 8080 null`,
		`{{ if key "debug" }}on{{ else }}off{{ end }} {{ key "none" | default "x" }}`:      "off x",
		`{{ range key "hosts" }}{{ . }};{{ end }}{{ key "hosts" | parseJSON | join "," }}`: "a;b;a,b",
		`{{ (key "db").rate }}[{{ (key "db").user }}] {{ key "db" | toYAML }}`:             "1e-05[] rate: 1.0e-05\nuser: null",
		`{{ key "port" | replace "80" "9" | indent 1 }}`:                                   " 99",
		`{{ range keys "level.*" }}{{ .Name }}={{ .Value }} {{ key .Key }}{{ end }}`:       "org.example=info info",
		`{{ key "level.org%2Eexample" "missing" }}`:                                        "info",
	} {
		clitest.WriteFile(t, dir+"/tmpl", template)
		mustSync(t, n, "app.>", dir+"/out", "--template", dir+"/tmpl", "--typed")
		if got := clitest.ReadFile(dir + "/out"); got != want {
			t.Errorf("%s rendered %s; want %s", template, got, want)
		}
	}
}

// TestTemplateFails: a template that fails leaves the old file, and reports where it failed. It
// succeeds once the key exists.
func TestTemplateFails(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.text", "not JSON")
	path, template := filepath.Join(dir, "out"), filepath.Join(dir, "my.tmpl")
	clitest.WriteFile(t, path, "old")
	for line, want := range map[string]string{
		`{{ key "late" }}`:                    `there is no key "late" under app.>; create it, or pass a default: {{ key "late" "text" }}`,
		`{{ parseJSON (key "text") }}`:        "not valid JSON",
		`{{ (parseJSON "{}").port }}`:         `no entry for key "port"`,
		`{{ range keys "a*" }}{{ end }}`:      "match whole tokens",
		`{{ range keys "late" }}{{end}}{{ .x`: "unclosed action",
	} {
		clitest.WriteFile(t, template, "first line\n"+line)
		code, output := syncOnce(t, n, "app.>", path, "--template", template)
		if code == cli.OK || !strings.Contains(output, "my.tmpl:2") || !strings.Contains(output, want) ||
			strings.Count(output, "\n") != 1 || clitest.ReadFile(path) != "old" {
			t.Errorf("%s: exit code %d, stderr %q, and the file contains %q; want %q, old", line, code, output, clitest.ReadFile(path), want)
		}
	}
	clitest.WriteFile(t, template, `{{ key "late" }}`)
	s := startSync(t, n.NATSURL(), "app.>", path, "--template", template)
	s.AwaitStderr(`there is no key "late"`)
	clitest.Put(t, n, "app.late", "new")
	s.Await("the file", func() bool { return clitest.ReadFile(path) == "new" })
	s.Stop()
}
