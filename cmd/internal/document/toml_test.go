package document

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"github.com/pelletier/go-toml/v2"
)

// Any mix of headers, dotted keys and inline tables is read, or rejected, as the library's own
// decoder does it.
func TestTOMLTablesMatchTheLibrary(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	pick := func(all ...string) string { return all[random.IntN(len(all))] }
	key := func() string { return pick("a", "b", `"a"`, "a.a", "a.b", "b.a", "a.b.a", "''") }
	for range 20_000 {
		text := ""
		for range 1 + random.IntN(5) {
			inline := "{" + key() + " = 'x', " + key() + " = {}}"
			text += pick("["+key()+"]", "[["+key()+"]]", key()+" = "+pick("'y'", "[]", inline, "[['z'], "+inline+"]")) + "\n"
		}
		want := map[string]any{}
		wantErr := toml.Unmarshal([]byte(text), &want)
		got, err := ParseTOML([]byte(text))
		if (err == nil) != (wantErr == nil) || err == nil && !reflect.DeepEqual(plain(got), want) {
			t.Fatalf("%sgot %v, %v; want %v, %v", text, plain(got), err, want, wantErr)
		}
	}
}

func plain(n Node) any {
	members, items := map[string]any{}, []any{}
	for _, child := range n.Children {
		members[child.Name] = plain(child)
		items = append(items, members[child.Name])
	}
	return map[Kind]any{Map: members, List: items, String: n.Text}[n.Kind]
}

func TestTOMLErrorsHaveTheirLine(t *testing.T) {
	for text, want := range map[string]string{
		"\na = 1\n[a]\n":                   `line 3: "a" is already set in line 2; remove one of them`,
		"\na = true\na = 1\n":              `line 3: "a" is already set in line 2; remove one of them`,
		"[a.b]\n[a]\n[a]\n":                `line 3: "a" is already set in line 2; remove one of them`,
		"b = 1\na = [\n1,\n2026-13-01]\n":  "line 4: ",
		"b = 1\na = 9223372036854775808\n": "line 2: ",
		"b = 1\na = 1e999\n":               "line 2: ",
		"b = 1\na =":                       "line 2: ",
	} {
		if _, err := ParseTOML([]byte(text)); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
