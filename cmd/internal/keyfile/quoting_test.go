package keyfile

import (
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestTemplateCodeComesBackWithoutEscapes(t *testing.T) {
	for _, text := range []string{
		`a: Disk is {{ printf "%.1f" $value }}` + "\n",
		`a: it's {% if "c" %}\d{% endif %}` + "\n",
		"a:\n  - --name={{ index . \"x\" }}\n",
		`a: 'Disk: {{ printf "%.1f" $value }}'` + "\n",
		"a: |-\n  Disk: it's {{ printf \"%.1f\" $value }}\n",
		"a: |\n  Disk {{ .a \"b\" }}\n  \n  is full\n",
		`a: "{{ .a \"b\" }} first"` + "\n",
	} {
		entries, err := Decode(YAML, []byte(text))
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if back, err := Encode(YAML, entries); string(back) != text || err != nil {
			t.Errorf("%s\ncomes back as\n%s\n%v", text, back, err)
		}
	}
}

func TestAnyTextAroundTemplateCodeComesBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		part := rapid.SliceOfN(rapid.SampledFrom(strings.Split("a|a| |\t|\n|\n|'|#|:|-|?|,|[|{|&|%|@|`|---|<%|//|\u00a0|\r", "|")), 0, 4)
		text := strings.Join(part.Draw(t, "before"), "") + `{{ f "x" }}` + strings.Join(part.Draw(t, "after"), "")
		entries := []Entry{{Key: "a.b", Value: []byte(text)}, {Key: "a.c", Value: []byte("next")}}
		data, err := Encode(YAML, entries)
		if err != nil {
			t.Fatal(err)
		}
		if back, err := Decode(YAML, data); err != nil || formatEntries(back) != formatEntries(entries) {
			t.Fatalf("%q was written as\n%s\nand read as %q, %v", text, data, formatEntries(back), err)
		}
	})
}
