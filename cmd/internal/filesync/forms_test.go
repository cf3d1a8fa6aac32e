package filesync

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/client/sealing"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// TestTemplateFalse: a false that is not a string is false in conditions, and otherwise still text.
func TestTemplateFalse(t *testing.T) {
	scope := mirror.One("app.>")
	var puts []*fanout.Event
	for key, v := range map[string]struct {
		text string
		form.Type
	}{
		"off": {"false", form.JSON}, "untyped": {"false", 0}, "bare": {"False", form.Bare}, "edited": {"False", form.JSON}, "no": {"no", form.JSON},
		"string": {"false", form.String},
		"on":     {"true", form.JSON}, "zero": {"0", form.JSON}, "zip": {"10115", form.String}, "names": {`{"false":"no"}`, form.JSON},
	} {
		puts = append(puts, &fanout.Event{Op: fanout.Put, Key: "app." + key, Value: []byte(v.text), Revision: 1, Form: form.Form{Type: v.Type}})
	}
	const falseKeys = `{{ range keys "*" }}{{ if .Value }}{{ else }}{{ .Name }} {{ end }}{{ end }}`
	const defaults = `{{ if key "x" "false" }}a{{ end }}{{ if key "x" "False" }}b{{ end }}{{ if "" | default "false" }}c{{ end }}` +
		`{{ with key "x" "off" }}{{ . }}{{ end }} {{ key "x" "false" }}`
	const piped = `{{ if key "x" "false" | lower }}a{{ end }}{{ if key "x" "false" | trim | upper }}b{{ end }}` +
		`{{ if key "bare" | lower }}c{{ end }}{{ if key "off" | printf "%v" }}d{{ end }}` +
		`{{ if key "string" | lower }}e{{ end }}{{ if key "off" | trimPrefix "f" }}f{{ end }} {{ key "off" | upper }}`
	for _, c := range []struct {
		rule       typed.Rule
		text, want string
	}{
		{typed.Plain, falseKeys, "bare edited off untyped "},
		{typed.Strings, falseKeys, ""},
		{typed.Plain, defaults, "off false"},
		{typed.Typed, defaults, "off false"},
		{typed.Strings, defaults, "abcoff false"},
		{typed.Plain, piped, "ef FALSE"},
		{typed.Typed, piped, "ef FALSE"},
		{typed.Strings, piped, "abcdef FALSE"},
		{typed.Typed, falseKeys, "bare edited off untyped "},
		{typed.Typed, `{{ json (key "zip") }} {{ json (key "bare") }}`, `"10115" false`},
		{typed.Plain, `{{ with key "off" }}a{{ else with key "zip" }}{{ . }}{{ end }}`, "10115"},
		{typed.Plain, `{{ not (key "off") }} {{ key "off" | not }} {{ not (key "string") }}`, "true true false"},
		{typed.Plain, `{{ or (key "off") "x" }} {{ and (key "bare") (key "missing") }} {{ key "off" | and "x" | upper }}`, "x false FALSE"},
		{typed.Plain, `{{ if or (key "off") (and (key "on") (key "bare")) }}a{{ else }}b{{ end }}`, "b"},
		{typed.Plain, `{{ if $v := key "off" }}a{{ else }}{{ eq $v "false" }} {{ eq (or $v $v) "false" }}{{ end }}`, "true true"},
		{typed.Plain, `{{ $v := key "off" }}{{ json $v }} {{ toYAML $v }} {{ printf "%s %q" $v $v }} {{ default "x" $v }}`, `"false" "false" false "false" false`},
		{typed.Plain, `{{ index (parseJSON (key "names")) (key "off") }} {{ if slice (key "off") 0 1 }}f{{ end }} {{ len (key "off") }}`, "no f 5"},
		{typed.Plain, `{{ if ne (key "off") "" }}set{{ end }} {{ or nil "x" }} {{ if . }}a{{ end }}`, "set x "},
	} {
		file, err := openTemplate(clitest.TempFile(t, "tmpl", c.text), scope, c.rule, new(sealing.Opener), nil)
		must(t, err)
		if got, err := file.render(scope.State(1, puts)); err != nil || string(got) != c.want {
			t.Errorf("%s renders %q, %v; want %q", c.text, got, err, c.want)
		}
	}
}

// TestChangeOfTheTypeAloneIsSynced: it rewrites the file, and runs the command.
func TestChangeOfTheTypeAloneIsSynced(t *testing.T) {
	t.Parallel()
	for name, patterns := range map[string][]string{"one pattern": {"app.>"}, "the layer below an override": {"app.>", "eu.>"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "app.json")
			client, err := nats.Dial(t.Context(), n.NATSURL())
			must(t, err)
			defer client.Close()
			clitest.Put(t, n, "app.zip", "10115")
			clitest.Put(t, n, "eu.zip", "10115")
			s := startSync(t, n.NATSURL(), append(patterns, file, "--", "cat", file)...)
			s.Await("a number", func() bool { return strings.Contains(s.Stdout.String(), `"zip": 10115`) })
			_, err = client.Put(t.Context(), "app.zip", []byte("10115"), nats.WithType(nats.TypeString))
			must(t, err)
			s.Await("a string", func() bool { return strings.Contains(s.Stdout.String(), `"zip": "10115"`) })
			s.Stop()
		})
	}
}
