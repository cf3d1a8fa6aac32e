package typed

import (
	"testing"

	"github.com/watchcast/watchcast/internal/kv/form"
)

func TestRead(t *testing.T) {
	type meaning struct {
		kind Kind
		data string
	}
	for _, c := range []struct {
		rule    Rule
		t       form.Type
		values  map[string]meaning
		strings []string // read as they are stored
	}{
		{Plain, 0, map[string]meaning{
			"true": {Bool, "true"}, "null": {Null, "null"}, "[1]\n": {List, "[1]"}, "{}": {Map, "{}"}, `"80"`: {String, "80"},
			"8080": {Number, "8080"}, "-0.25": {Number, "-0.25"}, "1e+21": {Number, "1e+21"}, "1e-7": {Number, "1e-7"},
		}, []string{"", "db1", "1.10", "1.0", "01234", "1e3", "1e999", "-0", "12345678901234567890", "80\n", "True", "[1", "\"\xff\""}},
		{Typed, 0, map[string]meaning{"1.10": {Number, "1.10"}, "80\n": {Number, "80"}, `"80"`: {String, "80"}}, []string{"", "01234", "True"}},
		{Typed, form.String, nil, []string{"", "80", "null", `"80"`, "[]"}},
		{Plain, form.JSON, map[string]meaning{"": {Null, "null"}, "1.10": {Number, "1.10"}, `"a"`: {String, "a"}, "False": {Bool, "false"}}, []string{"many", "off", "no", SealedPrefix + "AA"}},
		{Typed, form.Bare, map[string]meaning{
			"True": {Bool, "true"}, "0x1F": {Number, "31"}, "0o17": {Number, "15"}, "+1": {Number, "1"}, "-.5": {Number, "-0.5"},
			"5.": {Number, "5.0"}, "+1.5e+3": {Number, "1.5e+3"}, "80": {Number, "80"},
		}, []string{"", "off", "0644", "1_000", "2024-06-20", "123e45", "1.10", ".", "+", "e3", ".inf", "0x10000000000000000"}},
		{Strings, form.JSON, nil, []string{"", "80", `"80"`}},
	} {
		check := func(stored string, want meaning) {
			if v := c.rule.Read([]byte(stored), c.t); (meaning{v.Kind, string(v.Data)}) != want || v.Bare != (c.t == form.Bare) {
				t.Errorf("rule %d reads %q of type %q as %s, %q; want %v", c.rule, stored, c.t, v.Kind, v.Data, want)
			}
		}
		for stored, want := range c.values {
			check(stored, want)
		}
		for _, stored := range c.strings {
			check(stored, meaning{String, stored})
		}
	}
}

func TestOnlyTypedRemovesQuotes(t *testing.T) {
	quoted := []byte(`"80"`)
	if got := string(Typed.Text(quoted, 0)) + string(Typed.Text(quoted, form.String)) + string(Plain.Text(quoted, 0)); got != `80"80""80"` {
		t.Errorf("the texts are %s", got)
	}
}
