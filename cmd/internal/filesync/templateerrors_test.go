package filesync

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestTemplateErrorsQuoteNoValue: an error goes to the log and into the report, where others can
// read it.
func TestTemplateErrorsQuoteNoValue(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	for key, value := range map[string]string{
		"token": "Zq-secret", "pattern": "Zq-secret*", "pin": "86420", "negative": "-86420", "list": `["Zq-secret"]`, "map": `{"a":"Zq-secret"}`,
		"servers.web7.host": "h",
	} {
		clitest.Put(t, n, "app."+key, value)
	}
	for template, want := range map[string]string{
		`{{ range key "token" }}{{ end }}`:                           "range needs a list or a map",
		`{{ range keys "token" }}{{ range . }}{{ end }}{{ end }}`:    "range needs a list or a map",
		`{{ range key "pin" }}{{ end }}`:                             "range needs a list or a map",
		`{{ range $i, $v := int (key "pin") }}{{ end }}`:             "only one variable",
		`{{ eq (parseJSON (key "list")) (parseJSON (key "list")) }}`: "cannot compare lists or maps",
		`{{ ne (parseJSON (key "list")) (parseJSON (key "map")) }}`:  "cannot compare lists or maps",
		`{{ index (split "," "a") (int (key "pin")) }}`:              "index out of range",
		`{{ slice (printf "%99999s" "") (int (key "pin")) 1 }}`:      "after its end",
		`{{ indent (int (key "negative")) "a" }}`:                    "negative number",
		`{{ parseJSON (key "token") }}`:                              "not valid JSON at byte 1",
		`{{ int (key "token") }}`:                                    "not a whole number",
		`{{ printf "%d" (key "token") }}`:                            "does not fit",
		`{{ base64Decode (key "pattern") }}`:                         "not valid base64",
		`{{ (key "token").field }}`:                                  "can't evaluate field",
		`{{ key (key "token") }}`:                                    `there is no key "…"`,
		`{{ key (print "users." (key "token") ".name") }}`:           `there is no key "users.….name"`,
		`{{ keys (key "pattern") }}`:                                 "pattern is not valid",

		`{{ range keys "servers.*.host" }}{{ key (replace "host" "port" .Key) }}{{ end }}`: `there is no key "servers.web7.port"`,
	} {
		clitest.WriteFile(t, dir+"/tmpl", template)
		for _, typed := range []string{"--typed=false", "--typed"} {
			code, output := syncOnce(t, n, "app.>", dir+"/out", "--template", dir+"/tmpl", typed)
			output = strings.ReplaceAll(output, dir, "")
			if code != cli.Failed || !strings.Contains(output, "tmpl:1:") || !strings.Contains(output, want) ||
				strings.Contains(output, "Z") || strings.Contains(output, "86420") {
				t.Errorf("%s %s: exit code %d and %q; want the position and %q, without the value", template, typed, code, output, want)
			}
		}
	}
}
