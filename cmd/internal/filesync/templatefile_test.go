package filesync

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// An edit takes effect without a signal. After a syntax error, the previous template keeps serving
// changes.
func TestEditedTemplateIsReloaded(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.port", "1")
	clitest.WriteFile(t, dir+"/tmpl", `old {{ key "port" }}`)
	s := startSync(t, n.NATSURL(), "app.>", dir+"/out", "--template", dir+"/tmpl")
	await := func(want string) { s.Await(want, func() bool { return clitest.ReadFile(dir+"/out") == want }) }
	await("old 1")
	clitest.WriteFile(t, dir+"/tmpl", `new {{ key "port" }}`)
	await("new 1")
	clitest.WriteFile(t, dir+"/tmpl", `broken {{ key`)
	s.AwaitStderr("keeping the previous template: " + dir + "/tmpl:1")
	clitest.Put(t, n, "app.port", "2")
	await("new 2")
	s.Stop()
}

func TestTemplateTextFunctions(t *testing.T) {
	t.Setenv("ZONE", "eu-west-1")
	n, dir := clitest.StartNode(t), t.TempDir()
	for key, value := range map[string]string{
		"app.s.a": "x", "app.s.b": "y", "app.cert": "Pz8/\nPg==\n",
		"app.db": `{"id": 12345678901234567890, "tls": false, "zip": "0800", "answer": "no", "ports": [1, 2.50]}`,
	} {
		clitest.Put(t, n, key, value)
	}
	for template, want := range map[string]string{
		`{{ env "ZONE" | default "a" | replace "-" "_" }} {{ env "NO_SUCH_VARIABLE" | default "a" }}`:                "eu_west_1 a",
		`{{ with key "db" | parseJSON }}{{ .tls | default true }} {{ index . "port" | default 80 }}{{ end }}`:        "false 80",
		`{{ keys "s.*" | join "," }} {{ split "," "a,b" | join "+" }} {{ (key "db" | parseJSON).ports | join "/" }}`: "x,y a+b 1/2.50",
		`{{ key "cert" | base64Decode }} {{ base64Decode "Pz8_Pg" }}`:                                                "???> ???>",
		`{{ key "db" | parseJSON | toYAML | indent 1 }}`:                                                             " answer: \"no\"\n id: 12345678901234567890\n ports:\n   - 1\n   - 2.50\n tls: false\n zip: \"0800\"",
		`{{ printf "%0100d b" 0 | replace "0" "a" | toYAML }}`:                                                       strings.Repeat("a", 100) + " b",
		`{{ indent 2 "a\n\nb\n" }}`: "  a\n\n  b\n",
	} {
		clitest.WriteFile(t, dir+"/tmpl", template)
		mustSync(t, n, "app.>", dir+"/out", "--template", dir+"/tmpl")
		if clitest.ReadFile(dir+"/out") != want {
			t.Errorf("%s returns %q; want %q", template, clitest.ReadFile(dir+"/out"), want)
		}
	}
	for template, want := range map[string]string{
		`{{ base64Decode "a b" }}`:    "not valid base64",
		`{{ join "," "a" }}`:          "not a list",
		`{{ indent -1 "a" }}`:         "cannot indent",
		`{{ indent 2000000000 "a" }}`: "larger than 256 MiB",
	} {
		clitest.WriteFile(t, dir+"/tmpl", template)
		if code, said := syncOnce(t, n, "app.>", dir+"/out", "--template", dir+"/tmpl"); code != cli.Failed || !strings.Contains(said, want) {
			t.Errorf("%s: exit code %d: %s", template, code, said)
		}
	}
}
