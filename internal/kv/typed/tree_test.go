package typed

import (
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// entriesOf parses "KEY=VALUE" or "KEY=VALUE;TYPE;SPELLING", separated by spaces. | starts a layer.
func entriesOf(t *testing.T, text string) (entries []Entry) {
	t.Helper()
	for layer, keys := range strings.Split(text, "|") {
		for field := range strings.FieldsSeq(keys) {
			parts := strings.Split(field+";;", ";")
			key, value, _ := strings.Cut(parts[0], "=")
			f, err := form.Parse(strings.Replace(parts[1], "blank", "json", 1), parts[2])
			if err != nil {
				t.Fatal(err)
			}
			f.SetBlank(parts[1] == "blank")
			entries = append(entries, Entry{key, []byte(value), f, layer})
		}
	}
	return entries
}

func describeMembers(members []Member, entries []Entry) string {
	var parts []string
	for _, m := range members {
		if m.Index < 0 {
			parts = append(parts, m.Name+"("+describeMembers(m.Members, entries)+")")
		} else {
			parts = append(parts, m.Name+"="+string(entries[m.Index].Value))
		}
	}
	return strings.Join(parts, " ")
}

func TestTree(t *testing.T) {
	for _, c := range []struct {
		rule       Rule
		keys, want string
	}{
		{Plain, "a.x=1 a-b=2 a.y=3", "a(x=1 y=3) a-b=2"},
		{Plain, "h.a.b=1;;1 h.a.b.c=2;;1,2", "h(a.b=1 a.b.c=2)"},
		{Plain, "h.a.b.new=1 h.a.b.port=2;;2 h.a.b.x=3;;plain", "h(a.b(new=1 port=2) a(b(x=3)))"},
		{Plain, "a.b.c.new=1 a.b.c.x=2;;2,3 a.b.y=3;;2", "a.b.c(new=1 x=2) a.b(y=3)"},
		{Plain, "a%2Eb=1", "a%2Eb=1"},
		{Typed, "a%2Eb.x=1 a.b.y=2;;2 c%2E=3;;plain", "a.b(x=1 y=2) c%2E=3"},
		{Typed, "a.b=1;;1 | a%2Eb=2", "a.b=2"},
		{Plain, "log=on log.a=1 log.a.b=2", "log=on log.a=1 log.a.b=2"},
		{Plain, "a=1 a.b=2;;plain a.b.c=3;;2", "a=1 a.b=2 a.b.c=3"},
		{Plain, "a={} a.x=1 b=;json b.x=2 c=null;string c.x=3", "a(x=1) b(x=2) c=null c.x=3"},
		{Strings, "a={} a.x=1", "a={} a.x=1"},
		{Plain, "a.x=1 b.x=1 | a=false b=null", "a=false b(x=1)"},
		{Plain, `a=false b={"y":2} | a.x=1 b.x=1`, `a(x=1) b={"y":2} b.x=1`},
		{Plain, "a.x=1 | a=false | a.y=2", "a(y=2)"},
		{Plain, "log=on log.a=1 | log.b=2", "log=on log.a=1 log.b=2"},
	} {
		entries := entriesOf(t, c.keys)
		if got := describeMembers(c.rule.Tree(entries), entries); got != c.want {
			t.Errorf("rule %d, keys %s: got %s; want %s", c.rule, c.keys, got, c.want)
		}
	}
}

func TestNames(t *testing.T) {
	got := slices.Concat(Typed.Names("a.b.c%2E.", form.InnerDot(3)|form.InnerDot(9)), Typed.Names("d%2Ee.f", 0))
	if want := []string{"a.b", "c%2E", "", "d.e", "f"}; !slices.Equal(got, want) {
		t.Errorf("got %q; want %q", got, want)
	}
}
