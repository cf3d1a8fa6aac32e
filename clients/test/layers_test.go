//go:build clients

package clients_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// layerRules are the rules of "Layers" in docs/reference/clients.md.
var layerRules = map[string]func(*testing.T, service){
	"a later layer overrides an earlier one":  overrideAndDefault,
	"an empty layer is named at the start":    emptyLayer,
	"one report covers every layer":           oneReport,
	"restarts with a bad value in each layer": badValueInEachLayer,
	"another layer can fix a bad value":       fixInAnotherLayer,
	"starts from another client's file":       layersInOutage,
	"a list of one shares the pattern's file": listOfOne,
	"no state shows part of a batch":          batchAcrossLayers,
	"needs the right to read each prefix":     rightsToLayers,
	"any layer may hold sealed values":        sealedLayers,
	"{} treats a sealed value as a clear one": emptyMapOverSealed,
	"another cluster is judged as a whole":    layersOfAnotherCluster,
	"a bad list of patterns is rejected":      badLayers,
}

// TestLayers runs every rule against every consumer. AsyncClient shares its mirror with Client, so
// TestMergedKeys is enough for it.
func TestLayers(t *testing.T) {
	t.Parallel()
	for rule, scenario := range layerRules {
		t.Run(rule, func(t *testing.T) {
			eachOf(t, func(t *testing.T, l language) {
				s := newService(t, l)
				s.layers = []string{"shared.>", "shop.>", "region.eu.>"}
				scenario(t, s)
			}, runCommand, syncCommand, golang, python, javascript)
		})
	}
}

// inLayers has one key in each layer, and merged is what the application sees of them.
var inLayers, merged = values{"shared.a": "1", "shop.b": "2", "region.eu.c": "3"}, values{"a": "1", "b": "2", "c": "3"}

func with(v values, key, value string) values {
	v = maps.Clone(v)
	v[key] = value
	return v
}

// awaitStored waits until the cache file holds these stored keys. sync has no such file.
func (s service) awaitStored(want values) {
	s.t.Helper()
	wait.Eventually(s.t, fmt.Sprintf("the file holds %q", want), func() bool {
		var file struct {
			Pattern string
			Keys    []entry
		}
		text, _ := os.ReadFile(s.path)
		got := values{}
		if json.Unmarshal(text, &file) == nil && file.Pattern == strings.Join(s.layers, " ") {
			for _, e := range file.Keys {
				got[e.Key] = e.Value
			}
		}
		return s.language == syncCommand || maps.Equal(got, want)
	})
}

// ranWith checks every state that the application has run with.
func (a *application) ranWith(want ...values) {
	a.t.Helper()
	if got := a.accepted(); !slices.EqualFunc(got, want, maps.Equal) {
		a.t.Errorf("the application has run with %v, want %v", got, want)
	}
}

// rejects puts a bad value, and waits until the rejection names the stored key.
func (s service) rejects(a *application, at *site, key string) {
	s.t.Helper()
	verdict := fmt.Sprintf("revision %d rejected", at.put(key, "bad"))
	switch s.language {
	case runCommand, syncCommand:
		a.awaitLog("keys: " + key)
		at.awaitVerdict("keys: " + key)
	default:
		verdict += ": " + key + " is bad"
	}
	at.awaitVerdict(verdict)
}

// overrideAndDefault: the overrides start and end empty.
func overrideAndDefault(t *testing.T, s service) {
	at := s.newSite(values{"shared.a": "default", "shared.b": "1"})
	a := s.open(at.url, conditions{noCache: true})
	var states []values
	expect := func(value string) {
		t.Helper()
		states = append(states, values{"a": value, "b": "1"})
		a.awaitCurrent(states[len(states)-1])
	}
	expect("default")
	at.put("shop.a", "shop")
	expect("shop")
	at.put("region.eu.a", "eu")
	expect("eu")
	at.put("shared.a", "new default")
	batch(t, at.Node, node.OpDelete("region.eu.a"), node.OpDelete("shop.a"))
	expect("new default")
	a.ranWith(states...)
}

func emptyLayer(t *testing.T, s service) {
	at := s.newSite(values{"shared.a": "1", "region.eu.a": "3"})
	a := s.open(at.url, conditions{noCache: true})
	a.awaitCurrent(values{"a": "3"})
	a.awaitMatch(`no key.*shop\.>`)
	if log := a.stderr.String(); strings.Count(log, "no key") != 1 {
		t.Errorf("log = %q, want it to name only the empty layer", log)
	}
}

// oneReport: a change to an overridden key reaches the report and the file, but not the application.
func oneReport(t *testing.T, s service) {
	stored := values{"shared.a": "0", "shop.a": "0", "region.eu.a": "0"}
	at := s.newSite(stored)
	a := s.open(at.url, conditions{})
	at.awaitVerdict("current")
	for _, key := range []string{"shared.a", "shop.a", "region.eu.a"} {
		at.Stall(faultnet.ToClient)
		stored[key] = key
		at.put(key, stored[key])
		if verdict := (cluster{{nats: at.nats}}).verdicts(t)["service"]; !strings.HasPrefix(verdict, "behind") {
			t.Errorf("without the change to %s, the application is %q, want behind", key, verdict)
		}
		at.Heal()
		at.awaitVerdict("current")
	}
	s.awaitStored(stored)
	a.ranWith(values{"a": "0"}, values{"a": "region.eu.a"})

	reports, err := at.Mirror(wait.Bounded(t), "status.>")
	if err != nil {
		t.Fatal(err)
	}
	defer reports.Close()
	var patterns []string
	for e := range reports.State().All() {
		r, err := protocol.ParseReport(e.Key, e.Value)
		if err != nil {
			t.Fatal(err)
		}
		patterns = slices.AppendSeq(patterns, maps.Keys(r.Digests))
	}
	if n := reports.State().Len(); n != 1 || !slices.Equal(slices.Sorted(slices.Values(patterns)), slices.Sorted(slices.Values(s.layers))) {
		t.Errorf("%d reports cover %v, want one for %v", n, patterns, s.layers)
	}
}

func badValueInEachLayer(_ *testing.T, s service) {
	at := s.newSite(inLayers)
	a := s.open(at.url, conditions{})
	s.awaitStored(inLayers)
	for key, good := range inLayers {
		s.rejects(a, at, key)
		a.awaitValues(merged)
		a.stop()
		s.awaitStored(inLayers)

		a = s.open(at.url, conditions{})
		if s.language == syncCommand {
			a.awaitLog("rejected")
			a.awaitValues(merged)
		} else {
			a.usesFile(merged)
		}
		at.put(key, good)
		a.awaitCurrent(merged)
	}
}

// fixInAnotherLayer: the bad value is harmless, also at a restart, until its override is deleted.
func fixInAnotherLayer(t *testing.T, s service) {
	at := s.newSite(inLayers)
	a := s.open(at.url, conditions{})
	s.awaitStored(inLayers)
	s.rejects(a, at, "shared.a")
	at.put("shop.a", "fixed")
	fixed := with(merged, "a", "fixed")
	a.awaitCurrent(fixed)
	s.awaitStored(with(with(inLayers, "shared.a", "bad"), "shop.a", "fixed"))
	a.stop()

	a = s.open(at.url, conditions{})
	a.awaitCurrent(fixed)
	at.awaitVerdict("current")
	batch(t, at.Node, node.OpDelete("shop.a"))
	at.awaitVerdict("failing")
	a.awaitValues(fixed)
}

// layersInOutage: the file also holds the default that returns after the outage.
func layersInOutage(t *testing.T, s service) {
	stored := with(inLayers, "shop.a", "override")
	at, writer := s.newSite(stored), s
	writer.language = map[language]language{
		golang: javascript, javascript: runCommand, runCommand: python, python: golang, syncCommand: syncCommand,
	}[s.language]
	first := writer.open(writer.directURL(at), conditions{})
	writer.awaitStored(stored)
	first.stop()

	at.Refuse()
	batch(t, at.Node, node.OpDelete("shop.a"))
	a := s.open(at.url, conditions{})
	if s.language != syncCommand {
		a.usesFile(with(merged, "a", "override"))
	}
	a.awaitValues(with(merged, "a", "override"))
	at.Allow()
	a.awaitCurrent(merged)
}

// listOfOne: a file from before layers opens, but not for more layers than it holds.
func listOfOne(t *testing.T, s service) {
	if s.language == syncCommand {
		return // it has no cache file
	}
	at, file := s.newSite(inLayers), readFile(t, "testdata/cache-0.6.json")
	writeFile(t, s.path, file)
	s.layers = []string{"app.>", "shop.>"}
	a := s.open(at.url, conditions{})
	a.awaitLog("it is for the pattern")
	a.awaitCurrent(values{"b": "2"})
	a.stop()

	at.Refuse()
	writeFile(t, s.path, file)
	s.layers = []string{"app.>"}
	s.open(at.url, conditions{}).usesFile(values{"a": "from 0.6", "b": "größe"})
}

// batchAcrossLayers: over NATS, the events of one layer are lost. Over HTTP, the connection breaks
// within a large value between the two changes.
func batchAcrossLayers(t *testing.T, s service) {
	const size = 200_000
	states := []values{{"a": "0", "b": "0", "c": "3"}}
	at := s.newSite(values{"shared.a": "0", "shop.b": "0", "region.eu.c": "3"})
	var losing atomic.Value
	var lost atomic.Int64
	url := at.url
	if !s.language.usesHTTP() {
		url = faultnet.NewLossyLink(t, at.nats, func(subject string) bool {
			prefix, _ := losing.Load().(string)
			isLost := strings.HasPrefix(subject, "watch."+prefix) || strings.HasPrefix(subject, "_watch_bundles."+prefix)
			return prefix != "" && isLost && lost.Add(1) > 0
		}).URL()
	}
	a := s.open(url, conditions{noCache: true, flags: []string{"--settle=0"}})
	for i, prefix := range []string{"shared", "shop"} {
		n := fmt.Sprint(i + 1)
		lost.Store(0)
		losing.Store(prefix)
		at.StallAfter(faultnet.ToClient, int64(i*size+size/2))
		batch(t, at.Node, node.OpPut("shared.a", []byte(n)), node.OpPut("shared.c", []byte(strings.Repeat(n, size))), node.OpPut("shop.b", []byte(n)))
		wait.Eventually(t, "a part of the batch is lost", func() bool { return lost.Load() > 0 || at.Held(faultnet.ToClient) > 0 })
		at.Refuse()
		at.Heal()
		states = append(states, values{"a": n, "b": n, "c": "3"})
		a.awaitValues(states[i+1])
	}
	a.ranWith(states...)
}

// rightsToLayers: without one of the rights, the application does not start with the other layers.
func rightsToLayers(t *testing.T, s service) {
	users := filepath.Join(t.TempDir(), "users.conf")
	writeUsers(t, users, "right", `shared, shop, "region.eu"`)
	at := s.newSite(inLayers, func(c *node.Config) { c.NATSConfig, c.HTTPUsersOnly = users, true })
	a := s.open(at.url, conditions{password: "right", noCache: true})
	a.awaitCurrent(merged)
	at.put("region.eu.a", "eu")
	a.awaitCurrent(with(merged, "a", "eu"))

	other := newService(t, s.language)
	other.layers = []string{"shared.>", "region.us.>"}
	a = other.launch(at.url, conditions{password: "right"})
	if a.opened() {
		t.Fatal("the application starts without the right to read a layer")
	}
	a.awaitMatch(noPermission)
}

// sealedLayers: a value is bound to its stored key, and is not opened while it is overridden.
func sealedLayers(t *testing.T, s service) {
	identity, seal := newIdentity(t)
	stored := values{"shared.b": seal("b", "for the merged name")}
	for name, value := range inLayers {
		stored[name] = seal(name, value)
	}
	at := s.newSite(stored)
	a := s.open(at.url, conditions{identity: identity})
	a.awaitCurrent(merged)
	s.awaitStored(stored)
	batch(t, at.Node, node.OpDelete("shop.b"))
	at.awaitVerdict("sealed value of shared.b")
	a.ranWith(merged)
}

// emptyMapOverSealed: {} leaves a map, and replaces any other value, also if it comes or goes later.
func emptyMapOverSealed(t *testing.T, s service) {
	identity, seal := newIdentity(t)
	const db = "{ }" // the programs of run and sync cannot print quotes
	at := s.newSite(with(with(inLayers, "shared.a", seal("shared.a", db)), "shop.b", seal("shop.b", "secret")))
	putForm(t, at.Node, "region.eu.a", "{}", "type=json")
	a, opened := s.open(at.url, conditions{identity: identity}), with(with(merged, "a", db), "b", "secret")
	a.awaitCurrent(opened)
	putForm(t, at.Node, "region.eu.b", "{}", "type=json")
	a.awaitCurrent(with(opened, "b", "{}"))
	batch(t, at.Node, node.OpDelete("region.eu.b"))
	a.awaitCurrent(opened)
}

// layersOfAnotherCluster: one complete layer is not enough, and one missing layer is no obstacle.
// Overridden keys count.
func layersOfAnotherCluster(_ *testing.T, s service) {
	at := s.newSite(values{"shared.a": "1", "shared.b": "1", "shop.a": "2", "region.eu.c": "3"})
	a := s.open(at.url, conditions{noCache: true})
	at.replace(values{"shop.a": "new"})
	a.awaitMatch("(another|wrong|new) cluster")
	a.awaitStale("cluster")
	at.put("shared.a", "hidden")
	a.awaitCurrent(values{"a": "new"})
	a.ranWith(values{"a": "2", "b": "1", "c": "3"}, values{"a": "new"})
}

// badLayers: the error needs no node, and 16 patterns are accepted.
func badLayers(t *testing.T, s service) {
	at := s.newSite(values{"p0.a": "first", "p15.a": "last"})
	var many []string
	for i := range 17 {
		many = append(many, fmt.Sprintf("p%d.>", i))
	}
	at.Refuse()
	for want, layers := range map[string][]string{
		`"shop.>" and "shop.db.>" overlap`:           {"shop.>", "shared.>", "shop.db.>"},
		`"a.*" and "*.b" overlap`:                    {"a.*", "*.b"},
		"there are 17 patterns, and the limit is 16": many,
		"shop.>": {"shared.>", "shop"},
	} {
		s.layers = layers
		a := s.launch(at.url, conditions{})
		if a.opened() {
			t.Fatalf("the application starts with %v", layers)
		}
		a.awaitLog(want)
	}
	at.Allow()
	s.layers = many[:16]
	s.open(at.url, conditions{}).awaitCurrent(values{"a": "last"})
}

// TestMergedKeys: reads and changes use the merged keys, with or without a cache file. Two of the
// layers share a prefix, and one prefix needs escaping.
func TestMergedKeys(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		for _, o := range []options{{}, {"cache": filepath.Join(t.TempDir(), "keys")}} {
			n := nodetest.Start(t)
			for key, value := range (values{"a b.x": "1", "a b.db.x": "2", "app.x": "3", "app.db.x": "4"}) {
				put(t, n, key, value)
			}
			d := startDriver(t, l, nil, n.HTTPURL())
			d.fails(map[bool]string{false: "ValueError", true: "TypeError"}[l == javascript], "mirror", []string{})
			d.fails("TypeError", "mirror", []any{"app.>", 1})
			d.fails(map[bool]string{false: "ValueError", true: "TypeError"}[l == javascript], "report", []string{"app.>", "status.>"}, "status", "")
			d.do("mirror", []string{"app.*.>", "a%20b.>", "app.*"}, o)
			expect := func(changed []string, want values) {
				t.Helper()
				if got := result[[]string](d, "changed"); !slices.Equal(got, changed) {
					t.Errorf("the changed keys are %q, want %q", got, changed)
				}
				if got := result[values](d, "origins"); !maps.Equal(got, want) {
					t.Errorf("the mirror holds %q, want %q", got, want)
				}
			}
			expect([]string{"db.x", "x"}, values{"x": "app.x=3", "db.x": "a b.db.x=2"})
			put(t, n, "a b.x", "hidden")
			batch(t, n, node.OpDelete("a b.db.x"))
			expect([]string{"db.x"}, values{"x": "app.x=3", "db.x": "app.db.x=4"})
			put(t, n, "a b.db.x", "4") // an override with the default's value
			batch(t, n, node.OpDelete("a b.x"), node.OpDelete("app.x"))
			expect([]string{"x"}, values{"db.x": "a b.db.x=4"})
		}
	})
}
