package keyfile

import "testing"

func TestListsAndSeveralDocumentsAreSequences(t *testing.T) {
	for _, c := range []struct {
		format Format
		text   string
		want   bool
	}{
		{YAML, "a: 1\n---\nb: 2\n", true},
		{YAML, "\uFEFFa: 1\r\n---\r\na: !Ref b\r\n", true},
		{YAML, "%YAML 1.2\n---\n- name: !vault x\n", true},
		{YAML, "[]", true},
		{YAML, "---\na: 1\n", false},
		{YAML, "# license\n---\n---\na: 1\n---\n# end\n", false},
		{YAML, "a: |\n  ---\n  b\n", false},
		{YAML, "a: 1\n---\nb: 2\n---\nc: [", false},
		{JSON, "// hosts\n[1, 2,]", true},
		{JSON, `[{"key": "a", "flags": 0}]`, true},
		{JSON, `{"a": [1]}`, false},
		{JSON, "[1", false},
		{JSON, "{\"a\": 1}\n{\"a\": 2}\n", true},
		{JSON, "{\"a\": 1}\n{\"a\": 2}\n{", false},
		{JSON, `{"a": 1}}`, false},
		{JSON, "", false},
		{TOML, "[a]", false},
		{Properties, "a=1\r\n#---\r\na=2", true},
		{Properties, "#---\na=1\n#---", false},
		{Properties, "a=1\n#---\n# database\n#---\nb=2", false},
	} {
		if got := c.format.IsSequence([]byte(c.text)); got != c.want {
			t.Errorf("%s %q: got %v, want %v", c.format, c.text, got, c.want)
		}
	}
}
