//go:build clients

package clients_test

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// reading is a value as a typed reader sees it, and its type.
type (
	reading struct {
		Value any
		Type  string
	}
	readings map[string]reading
)

// putForm puts a key with a query such as type=json.
func putForm(t *testing.T, n *node.Node, key, value, query string) {
	t.Helper()
	request, err := http.NewRequestWithContext(wait.Bounded(t), http.MethodPut, n.HTTPURL()+"/v1/kv/"+key+"?"+query, strings.NewReader(value))
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusOK {
		t.Fatalf("put %s: %s %s", key, response.Status, body)
	}
}

// startTyped starts a typed client. Go has no such option, so its driver applies the rule itself.
func startTyped(t *testing.T, l language, url string) *driver {
	if l == golang {
		return startDriver(t, l, options{"offline": "yes"}, url)
	}
	return startDriver(t, l, options{"typed": true}, url)
}

func (d *driver) awaitReadings(want readings) {
	d.t.Helper()
	wait.Eventually(d.t, fmt.Sprint("the mirror holds ", want), func() bool { return reflect.DeepEqual(result[readings](d, "readings"), want) })
}

func (d *driver) wantReadings(how string, got, want readings) {
	d.t.Helper()
	if len(got) != len(want) {
		d.t.Errorf("%s has %d keys, want %d", how, len(got), len(want))
	}
	for key := range want {
		if !reflect.DeepEqual(got[key], want[key]) {
			d.t.Errorf("%s reads %s as %#v, want %#v", how, key, got[key], want[key])
		}
	}
}

// readingRule is what stored text means with each type. Its string is the text itself.
var readingRule = []struct {
	kind    string
	values  map[string]any
	strings []string
}{
	{"string", nil, []string{"8080", "", "null", `"a"`, "[1]", "True"}},
	{
		"json",
		map[string]any{"8080": 8080.0, "": nil, "null": nil, `"a"`: "a", " 1e3\n": 1000.0, `[false]`: []any{false}, "True": true, "FALSE": false},
		[]string{"db1", "off", "no", "tRUE", " ", "NaN", "watchcast-sealed:YWdl"},
	},
	{"", map[string]any{"8080": 8080.0, "1.10": 1.1, `"8080"`: "8080", "false": false}, []string{"", "007", "0x1F", "True"}},
	{
		"bare",
		map[string]any{
			"True": true, "FALSE": false, "true": true, "null": nil, "0x1F": 31.0, "0o17": 15.0, "+1": 1.0, ".5": 0.5, "-.5": -0.5,
			"5.": 5.0, "+1e3": 1000.0, "0": 0.0, "100": 100.0, "-2.5": -2.5, "0.000001": 1e-6, "1e-7": 1e-7, "1.5e+21": 1.5e21,
			"100000000000000000000": 1e20, `"a"`: "a", " [1] ": []any{1.0},
		},
		[]string{
			"off", "0644", "1_000", "2024-01-02", "1.10", "1.0", "1e3", "1e21", "1e999", "-0", "12345678901234567890", "", ".", "+", "+01",
			"tRUE", "0x", "0x10000000000000000", " 1", "1\n", "+1\n", "true ", "+٣",
		},
	},
}

// TestValuesAreReadByTheirType: every client follows one rule, in every call, and also in an outage
// with a cache file from another language.
func TestValuesAreReadByTheirType(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		s, want := newService(t, l), readings{}
		at := s.newSite(nil)
		add := func(kind, stored string, value any) {
			key := fmt.Sprintf("app.%s-%x", kind, stored)
			putForm(t, at.Node, key, stored, "type="+cmp.Or(kind, "none"))
			want[key] = reading{value, kind}
		}
		for _, rule := range readingRule {
			for stored, value := range rule.values {
				add(rule.kind, stored, value)
			}
			for _, stored := range rule.strings {
				add(rule.kind, stored, stored)
			}
		}
		writer := s
		writer.language = map[language]language{golang: javascript, javascript: python, python: golang}[l]
		first := writer.open(writer.directURL(at), conditions{identity: "keep"})
		wait.Eventually(t, "the file holds the keys", func() bool { return len(s.saved()) == len(want) })
		first.stop()
		s.edit("servers", nil) // the writer has bypassed the link

		d := startTyped(t, l, at.url)
		d.do("report", "app.>", "status", "", options{"identity": "keep"})
		d.wantReadings("a mirror", result[readings](d, "readings"), want)
		if l != golang {
			d.do("watch", "app.>", options{"initial": true})
			events, entries, versions := readings{}, readings{}, readings{}
			for key := range want {
				e := result[struct {
					reading
					Key string
				}](d, "event")
				events[e.Key], entries[key], versions[key] = e.reading, result[reading](d, "get", key), result[[]reading](d, "history", key)[0]
			}
			d.wantReadings("a watch", events, want)
			d.wantReadings("get", entries, want)
			d.wantReadings("history", versions, want)
			d.wantReadings("list", result[readings](d, "listed", "app.>"), want)
		}
		at.Refuse()
		d = startTyped(t, l, at.url)
		d.do("report", "app.>", "status", "", options{"identity": "keep", "cache": s.path})
		d.wantReadings("the cache file", result[readings](d, "readings"), want)
	}, golang, python, javascript)
}

// layerSteps are successive puts to the layers a, b and c, with the state after each.
var layerSteps = []struct {
	key, value, query string // the value "delete" deletes the key
	want              readings
}{
	{"a.zip", "1", "type=string", readings{"zip": {"1", "string"}}},
	{"c.zip", "2", "", readings{"zip": {"2", "string"}}},
	{"a.zip", "1", "type=json", readings{"zip": {2.0, "json"}}}, // only the form of a hidden key changes
	{"b.zip", "1", "type=string", readings{"zip": {"2", "string"}}},
	{"c.zip", `"3"`, "", readings{"zip": {"3", ""}}}, // from a typed writer of 0.20
	{"c.zip", "delete", "", readings{"zip": {"1", "string"}}},
	{"b.zip", "1", "type=bare", readings{"zip": {1.0, "bare"}}},
	{"a.zip.x.y", "4", "type=string", readings{"zip": {1.0, "bare"}, "zip.x.y": {"4", "string"}}},
	{"b.zip", "", "type=json", readings{"zip": {nil, "json"}}},
	{"c.zip.x.y", "5", "", readings{"zip": {nil, "json"}, "zip.x.y": {5.0, ""}}}, // a removed key passes on no type
	{"c.zip.x.y", "delete", "", readings{"zip": {nil, "json"}}},
	{"b.zip", "", "type=none", readings{"zip": {nil, "json"}, "zip.x.y": {"4", "string"}}},    // an inherited type removes nothing
	{"b.zip", "{ }", "type=json", readings{"zip": {1.0, "json"}, "zip.x.y": {"4", "string"}}}, // {} changes no map
	{"a.zip.x.y", "delete", "", readings{"zip": {map[string]any{}, "json"}}},
	{"a.zip.x.y", "4", "type=string&spelling=2", readings{"zip": {map[string]any{}, "json"}, "zip.x.y": {"4", "string"}}}, // under the name zip.x
	{"b.zip", "", "type=json", readings{"zip": {nil, "json"}, "zip.x.y": {"4", "string"}}},
	{"c.zip", "2", "", readings{"zip": {2.0, ""}, "zip.x.y": {"4", "string"}}}, // a null passes on no type
	{"b.zip", "", "type=json&blank", readings{"zip": {2.0, "json"}, "zip.x.y": {"4", "string"}}},
	{"c.zip", "delete", "", readings{"zip": {1.0, "json"}, "zip.x.y": {"4", "string"}}}, // a blank changes no value
	{"a.zip", "delete", "", readings{"zip": {nil, "json"}, "zip.x.y": {"4", "string"}}},
	{"a.zip.x.y", "5", "spelling=1", readings{"zip.x.y": {"5", "string"}}}, // and no map
	{"b.zip", "null", "type=json", readings{"zip": {nil, "json"}}},
	{"b.zip", "", "type=json&blank", readings{"zip.x.y": {"5", "string"}}},
	{"a.zip.x.y", "delete", "", readings{"zip": {nil, "json"}}},
	{"b.zip", `{"ssl":true}`, "type=none", readings{"zip": {map[string]any{"ssl": true}, ""}}},
	{"c.zip", "1", "", readings{"zip": {1.0, ""}}},
	{"c.zip", "{}", "type=json", readings{"zip": {map[string]any{"ssl": true}, ""}}}, // {} changes no map in one value
	{"a.zip", "1", "type=string", readings{"zip": {map[string]any{}, "json"}}},       // which is now a string
	{"b.zip", `{"ssl":true}`, "type=json", readings{"zip": {map[string]any{"ssl": true}, "json"}}},
	{"b.zip", "[1]", "type=json", readings{"zip": {map[string]any{}, "json"}}},
}

// TestLayersMergeForms: an override takes the type below it, a json null removes the earlier
// keys under it, and a change of the form alone reaches apply and changes.
func TestLayersMergeForms(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		at, layers := newService(t, l).newSite(nil), []string{"a.>", "b.>", "c.>"}
		applying, plain := startTyped(t, l, at.url), startTyped(t, l, at.url)
		applying.do("report", layers, "status", "")
		if l != golang {
			plain.do("mirror", layers)
			plain.do("changed")
		}
		var before readings
		for i, step := range layerSteps {
			if step.value == "delete" {
				batch(t, at.Node, node.OpDelete(step.key))
			} else {
				putForm(t, at.Node, step.key, step.value, step.query)
			}
			applying.awaitReadings(step.want)
			wait.Eventually(t, fmt.Sprint("apply receives step ", i), func() bool { return len(result[[]any](applying, "accepted")) == i+2 })
			if l == golang {
				continue
			}
			want := slices.DeleteFunc([]string{"zip", "zip.x.y"}, func(name string) bool { return reflect.DeepEqual(before[name], step.want[name]) })
			if got := result[[]string](plain, "changed"); !slices.Equal(got, want) {
				t.Errorf("step %d has changed %q, want %q", i, got, want)
			}
			plain.awaitReadings(step.want)
			before = step.want
		}
	}, golang, python, javascript)
}

// TestCacheKeepsBlanks: or an outage would turn them into nulls, which remove keys.
func TestCacheKeepsBlanks(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		s := newService(t, l)
		at, want := s.newSite(nil), readings{"db.ssl": {"require", "string"}}
		putForm(t, at.Node, "a.db.ssl", "require", "type=string")
		putForm(t, at.Node, "b.db", "", "type=json&blank")
		open := func(how string) {
			d := startTyped(t, l, at.url)
			d.do("report", []string{"a.>", "b.>"}, "status", "", options{"cache": s.path})
			d.wantReadings(how, result[readings](d, "readings"), want)
		}
		open("a mirror")
		wait.Eventually(t, "the file holds the blank", func() bool {
			file, _ := os.ReadFile(s.path)
			return strings.Contains(string(file), `"blank":true`)
		})
		at.Refuse()
		open("the cache file")
	}, golang, python, javascript)
}

// TestTypedWrites: a value comes back as it was written, and a plain reader gets no quotes.
func TestTypedWrites(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		typed, plain := startTyped(t, l, n.HTTPURL()), startDriver(t, l, nil, n.HTTPURL())
		for _, c := range []struct {
			value        any
			stored, kind string
		}{
			{8080.0, "8080", "json"}, {"8080", "8080", "string"}, {false, "false", "json"}, {"", "", "string"}, {nil, "null", "json"},
			{`"é"`, `"é"`, "string"}, {[]any{1.0, "é", map[string]any{"a": nil}}, `[1,"é",{"a":null}]`, "json"}, {" 1\n", " 1\n", "string"},
		} {
			typed.do("put", "k", c.value)
			typed.wantReadings("a typed client", result[readings](typed, "listed", "k"), readings{"k": {c.value, c.kind}})
			plain.wantReadings("a plain client", result[readings](plain, "listed", "k"), readings{"k": {c.stored, c.kind}})
		}
		typed.do("batch", options{"b.zip": "1", "b.port": 2})
		typed.do("hold", "b.held", "3", longTTL)
		want := readings{"b.zip": {"1", "string"}, "b.port": {2.0, "json"}, "b.held": {"3", "string"}}
		typed.wantReadings("after a batch and a hold, list", result[readings](typed, "listed", "b.>"), want)
		plain.fails("TypeError", "put", "k", 8080)
		plain.fails("TypeError", "cas", "k", nil, "unconditional")
	})
}

// TestTypeOption: a key keeps its type until a put sets another.
func TestTypeOption(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		d := startDriver(t, l, nil, nodetest.Start(t).HTTPURL())
		for _, step := range [][3]string{{"cas", "string", "string"}, {"batch", "json", "json"}, {"put", "none", ""}, {"put", "string", "string"}} {
			d.do("typed", "k", "1", step[1], step[0])
			d.do("put", "k", "2")
			if got := result[reading](d, "get", "k"); got != (reading{"2", step[2]}) {
				t.Errorf("after %s with the type %s, the key is %v", step[0], step[1], got)
			}
		}
		d.fails(map[bool]string{false: "ValueError", true: "TypeError"}[l == javascript], "typed", "k", "1", "int", "put")
	})
}
