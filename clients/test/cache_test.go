//go:build clients

package clients_test

import (
	"encoding/base64"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/lastgood"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

const (
	goldenCache = "../../internal/lastgood/testdata/format1.json"
	startedLog  = "; starting with the keys of revision "
)

// cacheScenarios are what a mirror with a cache file must do in every language.
var cacheScenarios = map[string]func(*testing.T, service){
	"nodes killed":         cacheNodesKilled,
	"nodes frozen":         cacheNodesFrozen,
	"behind a proxy":       cacheBehindProxy,
	"bad value":            cacheBadValue,
	"rejected file":        cacheRejectedFile,
	"cluster first":        cacheClusterFirst,
	"slow load":            cacheSlowLoad,
	"denied":               cacheDenied,
	"no quorum":            cacheNoQuorum,
	"older revisions":      cacheOlderRevisions,
	"slow worker":          cacheSlowWorker,
	"another cluster":      cacheAnotherCluster,
	"unknown cluster":      cacheUnknownCluster,
	"without waiting":      cacheWithoutWaiting,
	"golden file":          cacheGoldenFile,
	"any key and value":    cacheAnyKeyAndValue,
	"pattern spellings":    cachePatternSpellings,
	"unusable file":        cacheUnusableFile,
	"unwritable file":      cacheUnwritableFile,
	"links and leftovers":  cacheLinksAndLeftovers,
	"saved when it closes": cacheSavedOnClose,
}

// TestCache runs each scenario with a process for each start of the service.
func TestCache(t *testing.T) {
	t.Parallel()
	for name, scenario := range cacheScenarios {
		t.Run(name, func(t *testing.T) {
			eachClient(t, func(t *testing.T, l language) { scenario(t, newService(t, l)) })
		})
	}
}

// service is an application that mirrors a pattern with a cache file, and rejects the value "bad".
type service struct {
	t             *testing.T
	language      language
	path, pattern string
}

func newService(t *testing.T, l language) service {
	return service{t, l, filepath.Join(t.TempDir(), "keys"), "app.>"}
}

func (s service) start(urls ...string) *driver {
	s.t.Helper()
	d := startDriver(s.t, s.language, nil, urls...)
	d.do("report", s.pattern, "status", "service", options{"cache": s.path})
	return d
}

// startOffline starts a mirror that has no callback, and does not wait for a node.
func (s service) startOffline() *driver {
	s.t.Helper()
	d := startDriver(s.t, s.language, nil, "http://"+freeport.Address(s.t))
	d.do("mirror", s.pattern, options{"cache": s.path, "wait": false})
	return d
}

// prime runs a mirror until it has saved a state, and kills it.
func (s service) prime(want values, urls ...string) {
	s.t.Helper()
	d := startDriver(s.t, s.language, nil, urls...)
	d.do("mirror", s.pattern, options{"cache": s.path})
	s.awaitSaved(want)
	d.signal(syscall.SIGKILL)
}

// load reads the file as the Go client does, and returns nil if it is missing or unusable.
func (s service) load() *lastgood.Snapshot {
	file, saved := lastgood.Open(s.path, s.pattern, slog.New(slog.DiscardHandler))
	file.Close()
	return saved
}

func (s service) saved() values {
	saved := s.load()
	if saved == nil {
		return nil
	}
	all := values{}
	for e := range saved.All() {
		all[e.Key] = string(e.Value)
	}
	return all
}

func (s service) awaitSaved(want values) {
	s.t.Helper()
	wait.Eventually(s.t, fmt.Sprintf("the file holds %q", want), func() bool { return reflect.DeepEqual(s.saved(), want) })
}

// wantSaved closes a mirror, so that no write is pending, and checks the file.
func (s service) wantSaved(d *driver, want values) {
	s.t.Helper()
	d.do("close")
	if got := s.saved(); !reflect.DeepEqual(got, want) {
		s.t.Errorf("the file holds %q, want %q", got, want)
	}
}

// save replaces the file with one that the Go client has written.
func (s service) save(cluster string, revision uint64, keys values) {
	s.t.Helper()
	var puts []*fanout.Event
	for key, value := range keys {
		puts = append(puts, &fanout.Event{Op: fanout.Put, Key: key, Value: []byte(value), Revision: revision})
	}
	file, _ := lastgood.Open(s.path, s.pattern, wait.Logger(s.t))
	file.Save(lastgood.NewState(revision, puts), cluster)
	file.Close()
	s.awaitSaved(keys)
}

// runsWith checks what the application has applied and what it reads.
func (d *driver) runsWith(want values) {
	d.t.Helper()
	if applied, read := result[values](d, "applied"), result[mirrored](d, "peek").Values; !maps.Equal(applied, want) || !maps.Equal(read, want) {
		d.t.Fatalf("the service has applied %v and reads %v, want %v", applied, read, want)
	}
}

// runsFromFile also checks that the mirror is stale, and has logged that once.
func (d *driver) runsFromFile(want values) {
	d.t.Helper()
	d.runsWith(want)
	if result[mirrored](d, "peek").Stale == "" {
		d.t.Error("the mirror is not stale")
	}
	d.fails("Unavailable", "wait", 0, 0.01)
	d.loggedOnce(startedLog)
}

func (d *driver) loggedOnce(text string) {
	d.t.Helper()
	d.awaitLog(text)
	if n := strings.Count(d.stderr.String(), text); n != 1 {
		d.t.Errorf("%q was logged %d times, want once", text, n)
	}
}

func (d *driver) awaitStale(reason string) {
	d.t.Helper()
	wait.Eventually(d.t, "the mirror is stale: "+reason, func() bool { return strings.Contains(result[mirrored](d, "peek").Stale, reason) })
}

// scriptedNode sends every watch the same complete state.
type scriptedNode struct {
	*httptest.Server
	events atomic.Value
}

const noQuorum = "event: stale\ndata: {\"error\":\"no leader\"}\n\n"

func newScriptedNode(t *testing.T, before string, revision uint64, value string) *scriptedNode {
	n := &scriptedNode{}
	n.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/watch" {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		fmt.Fprint(w, n.events.Load())
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	n.set(before, revision, value)
	n.Start()
	t.Cleanup(func() {
		n.CloseClientConnections()
		n.Close()
	})
	return n
}

// set replaces the state with one in which app.a has a value.
func (n *scriptedNode) set(before string, revision uint64, value string) {
	n.events.Store(fmt.Sprintf("%sevent: reset\ndata: {}\n\ndata: {\"key\":\"app.a\",\"value\":%q,\"revision\":%d}\n\nid: %[3]d-5f0c2a91\n\n", before, value, revision))
	n.CloseClientConnections()
}

func (c cluster) urls() (urls []string) {
	for _, m := range c {
		urls = append(urls, "http://"+m.http)
	}
	return urls
}

func cacheNodesKilled(t *testing.T, s service) {
	c, good := startCluster(t, 1), values{"app.a": "1"}
	c.connect(t, golang).do("batch", good)
	s.prime(good, c.urls()...)
	if info, err := os.Stat(s.path); err != nil || info.Mode() != 0o600 {
		t.Errorf("the file is %v, %v; want the mode 0600", info, err)
	}
	c[0].signal(syscall.SIGKILL)
	wait.Eventually(t, "the node is down", func() bool { return !c[0].get("/readyz", nil) })
	d := s.start(c.urls()...)
	d.runsFromFile(good)
	d.loggedOnce("app.>: no node responds" + startedLog)

	hurried := startDriver(t, s.language, options{"timeout": 0.1}, c.urls()...)
	hurried.do("report", s.pattern, "status", "hurried", options{"cache": s.path})
	hurried.runsFromFile(good)

	first := startDriver(t, s.language, options{"timeout": 0.1}, c.urls()...)
	first.fails("Unavailable", "mirror", s.pattern, options{"cache": s.path + ".missing"})
	if strings.Contains(first.stderr.String(), "cache file") {
		t.Error("a missing file caused a warning")
	}
}

// cacheNodesFrozen: if nothing has changed when the cluster returns, the application is not called again.
func cacheNodesFrozen(t *testing.T, s service) {
	c, good := startCluster(t, 1), values{"app.a": "1"}
	c.connect(t, golang).do("batch", good)
	s.prime(good, c.urls()...)
	c[0].signal(syscall.SIGSTOP)
	wait.Eventually(t, "the node is frozen", func() bool { return !c[0].get("/readyz", nil) })
	d := s.start(c.urls()...)
	d.runsFromFile(good)
	c[0].signal(syscall.SIGCONT)
	d.do("wait", 0)
	wait.Eventually(t, "the service is reported as current", func() bool {
		return strings.HasPrefix(c.verdicts(t, "--wait", "1s")["service"], "current")
	})
	if got := result[[]values](d, "accepted"); len(got) != 1 {
		t.Errorf("the service has applied %v, want only the file's state", got)
	}
}

// cacheBehindProxy: the mirror catches up with only the differences.
func cacheBehindProxy(t *testing.T, s service) {
	n, good := nodetest.Start(t), values{"app.same": "1", "app.changed": "1", "app.deleted": "1"}
	for key, value := range good {
		put(t, n, key, value)
	}
	s.prime(good, n.HTTPURL())
	batch(t, n, node.OpPut("app.same", []byte("1")), node.OpPut("app.changed", nil), node.OpDelete("app.deleted"), node.OpPut("app.new", nil))
	g := newGate(t, n)
	g.cut()
	badGateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }))
	t.Cleanup(badGateway.Close)
	d := s.start(g.URL, badGateway.URL)
	d.runsFromFile(good)
	d.awaitState(good)
	g.open(t, n)
	if got, want := result[[]string](d, "changed"), []string{"app.changed", "app.deleted", "app.new"}; !slices.Equal(got, want) {
		t.Errorf("the changed keys are %v, want %v", got, want)
	}
	d.do("wait", n.Revision())
	current := values{"app.same": "1", "app.changed": "", "app.new": ""}
	d.runsWith(current)
	s.awaitSaved(current)
}

// cacheBadValue: a running service and one that starts both keep the last good values, and are reported as failing.
func cacheBadValue(t *testing.T, s service) {
	c, good := startCluster(t, 1), values{"app.a": "1", "app.b": "1"}
	writer := c.connect(t, golang)
	writer.do("batch", good)
	running := s.start(c.urls()...)
	s.awaitSaved(good)
	writer.do("batch", values{"app.a": "bad", "app.b": "2"})
	running.awaitStale("was rejected: app.a is bad")
	running.runsWith(good)
	s.wantSaved(running, good)

	d := startDriver(t, s.language, nil, c.urls()...)
	d.do("report", s.pattern, "status", "restarted", options{"cache": s.path})
	d.runsFromFile(good)
	d.awaitStale("was rejected: app.a is bad")
	wait.Eventually(t, "the service is reported as failing", func() bool {
		return strings.HasPrefix(c.verdicts(t, "--wait", "1s")["restarted"], "failing")
	})
	d.do("wait", writer.do("put", "app.a", "2"))
	d.runsWith(values{"app.a": "2", "app.b": "2"})
	s.awaitSaved(values{"app.a": "2", "app.b": "2"})
}

// cacheRejectedFile: if the application also rejects the file, the mirror behaves as it does without one.
func cacheRejectedFile(t *testing.T, s service) {
	s.save("5f0c2a91", 9, values{"app.a": "bad"})
	d := startDriver(t, s.language, options{"timeout": 0.1}, "http://"+freeport.Address(t))
	d.fails("Unavailable", "report", s.pattern, "status", "service", options{"cache": s.path})
	d.loggedOnce("its keys are rejected: app.a is bad")

	s.start(newScriptedNode(t, noQuorum, 5, "older").URL).runsWith(values{"app.a": "older"})
}

// startsFromCluster checks that a new mirror does not use the file. A stalled host can make it do so, and on a busy one
// a process needs seconds for its first request, so the attempts share a process.
func (s service) startsFromCluster(urls ...string) {
	s.t.Helper()
	d := startDriver(s.t, s.language, nil, urls...)
	wait.Retry(s.t, func() error {
		s.path = filepath.Join(s.t.TempDir(), "keys")
		s.save("5f0c2a91", 1, values{"app.a": "saved"})
		before := len(result[[]values](d, "accepted"))
		d.do("connect", urls, options{})
		d.do("report", s.pattern, "status", "service", options{"cache": s.path})
		defer d.do("close")
		if first := result[[]values](d, "accepted")[before]; first["app.a"] != "current" {
			return fmt.Errorf("the service started with %v", first)
		}
		return nil
	})
}

// cacheClusterFirst: one frozen node is no outage.
func cacheClusterFirst(t *testing.T, s service) {
	frozen := httptest.NewUnstartedServer(nil)
	t.Cleanup(frozen.Close)
	s.startsFromCluster("http://"+frozen.Listener.Addr().String(), newScriptedNode(t, "", 2, "current").URL)
}

// cacheSlowLoad: nor is a load that takes long, but makes progress.
func cacheSlowLoad(t *testing.T, s service) {
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/watch" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		pace := time.NewTicker(lastgood.StartTimeout / 30)
		defer pace.Stop()
		for range 40 {
			fmt.Fprint(w, "data: {\"key\":\"app.a\",\"value\":\"current\",\"revision\":2}\n\n")
			w.(http.Flusher).Flush()
			<-pace.C
		}
		fmt.Fprint(w, "id: 2-5f0c2a91\n\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	t.Cleanup(slow.Close)
	s.startsFromCluster(slow.URL)
}

// cacheDenied: a wrong password or a missing right is an error, although there is a file.
func cacheDenied(t *testing.T, s service) {
	users := filepath.Join(t.TempDir(), "users.conf")
	writeFile(t, users, `authorization { users = [{ user: "shop", password: "right", permissions: { publish: "kv.list.db", subscribe: "watch.db" } }] }`)
	n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = users })
	s.save("5f0c2a91", 1, values{"app.a": "saved"})
	for password, want := range map[string]string{"wrong": "Unauthorized", "right": "Forbidden"} {
		// The first request of a process can take seconds on a busy host, so it is made without the file.
		d := startDriver(t, s.language, options{"user": "shop", "password": password}, n.HTTPURL())
		d.fails(want, "mirror", s.pattern)
		wait.Retry(t, func() error {
			d.send("mirror", s.pattern, options{"cache": s.path})
			if got := d.receive(); got.Error != want {
				return fmt.Errorf("with the %s password, the error is %q, want %s", password, got.Error, want)
			}
			return nil
		})
	}
}

// cacheNoQuorum: a node without a quorum provides the keys only if they are at least as new as the file's.
func cacheNoQuorum(t *testing.T, s service) {
	nodes := nodetest.Cluster(t, 3)
	put(t, nodes[0], "app.a", "node")
	url := nodes[0].HTTPURL()
	s.prime(values{"app.a": "node"}, url)
	id := s.load().Cluster
	d := startDriver(t, s.language, nil, url)
	d.do("mirror", s.pattern)
	for _, n := range nodes[1:] {
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
	d.awaitStale("no leader")

	for _, c := range []struct {
		cluster  string
		revision uint64
		want     string
	}{{id, 1, "node"}, {id, 1000, "saved"}, {"00000000", 1, "saved"}} {
		s.path = filepath.Join(t.TempDir(), "keys")
		s.save(c.cluster, c.revision, values{"app.a": "saved"})
		d := s.start(url)
		d.awaitStale("no leader")
		want := values{"app.a": c.want}
		d.awaitState(want)
		d.runsWith(want)
		s.awaitSaved(want)
		s.wantSaved(d, want)
	}
}

// cacheOlderRevisions: a lower revision replaces the keys only if a leader confirms it, with or without a file.
func cacheOlderRevisions(t *testing.T, s service) {
	n := newScriptedNode(t, "", 1<<53-1, "new")
	cached, plain := s.start(n.URL), startDriver(t, s.language, nil, n.URL)
	plain.do("mirror", s.pattern)
	s.awaitSaved(values{"app.a": "new"})
	if got := s.load().Revision(); got != 1<<53-1 {
		t.Errorf("the file's revision is %d, want 2^53-1", got)
	}
	n.set(noQuorum, 5, "old")
	for _, d := range []*driver{cached, plain} {
		d.awaitStale("no leader")
		if got := result[mirrored](d, "peek").Values["app.a"]; got != "new" {
			t.Errorf("a node without a quorum has replaced the value with %q", got)
		}
	}
	n.set("", 4, "restored")
	cached.awaitState(values{"app.a": "restored"})
	plain.awaitState(values{"app.a": "restored"})
	s.awaitSaved(values{"app.a": "restored"})
}

// cacheSlowWorker: a worker does not replace a later state that another has saved.
func cacheSlowWorker(t *testing.T, s service) {
	n := nodetest.Start(t)
	put(t, n, "app.a", "1")
	d := s.start(n.HTTPURL())
	s.awaitSaved(values{"app.a": "1"})
	// A file system's clock is coarser than the one with which the worker has noted its load.
	later := values{"app.a": "later"}
	s.save(s.load().Cluster, 1000, later)
	if err := os.Chtimes(s.path, time.Now(), time.Now()); err != nil {
		t.Fatal(err)
	}
	d.do("wait", write(t, n, "app.a", "2").Revision)
	s.wantSaved(d, later)
}

// cacheAnotherCluster: a restart does not drop the keys that another cluster lacks, until that cluster has enough.
func cacheAnotherCluster(t *testing.T, s service) {
	n, good := nodetest.Start(t), values{"app.a": "1", "app.b": "1"}
	s.save("00000000", 1000, good)
	d := s.start(n.HTTPURL())
	d.awaitStale("another cluster")
	d.runsWith(good)
	s.wantSaved(d, good)
	if got := s.load().Cluster; got != "00000000" {
		t.Errorf("the file is now for the cluster %q", got)
	}
	d = s.start(n.HTTPURL())
	d.do("wait", write(t, n, "app.a", "2").Revision)
	d.runsWith(values{"app.a": "2"})
	s.awaitSaved(values{"app.a": "2"})
}

// cacheUnknownCluster: a file that names no cluster is not taken for one of another cluster.
func cacheUnknownCluster(t *testing.T, s service) {
	s.save("", 1, values{"app.b": "1", "app.c": "1"})
	d := s.start(newScriptedNode(t, "", 2, "1").URL)
	s.awaitSaved(values{"app.a": "1"})
	d.awaitState(values{"app.a": "1"})
}

// cacheWithoutWaiting: a mirror that does not wait for a node still waits until the application has the file's state.
func cacheWithoutWaiting(t *testing.T, s service) {
	saved := values{"app.a": "1"}
	s.save("5f0c2a91", 1, saved)
	d := startDriver(t, s.language, nil, "http://"+freeport.Address(t))
	if got := result[values](d, "slow", s.pattern, options{"cache": s.path, "wait": false}); !maps.Equal(got, saved) {
		t.Errorf("the mirror opens with %v, want %v", got, saved)
	}
}

// reads checks the bytes of a mirror's values.
func (d *driver) reads(want values) {
	d.t.Helper()
	encoded := values{}
	for key, value := range want {
		encoded[key] = base64.StdEncoding.EncodeToString([]byte(value))
	}
	if got := result[values](d, "encoded"); !maps.Equal(got, encoded) {
		d.t.Errorf("the mirror holds %q, want %q", got, encoded)
	}
}

func cacheGoldenFile(t *testing.T, s service) {
	golden := readFile(t, goldenCache)
	for revision, text := range map[string]string{
		"812":              golden,
		"9007199254740991": "\ufeff" + strings.Replace(golden, `"revision":812`, `"future":[],"revision":9007199254740991`, 1),
	} {
		writeFile(t, s.path, text)
		d := s.startOffline()
		d.reads(s.saved())
		d.loggedOnce(startedLog + revision + ", saved ")
	}
}

// cacheAnyKeyAndValue: Go reads what the language writes, and the language finds no difference when it catches up.
func cacheAnyKeyAndValue(t *testing.T, s service) {
	s.pattern = ">"
	n, want := nodetest.Start(t), values{
		"__proto__": "1", "constructor": "", "größe.😀": "é\n\x00\u2028😀", "\uffff": "\ufeff1", "binary": "\xff\x00a",
		"50% off*>": "1", ".a...b.": "1", "..": "1", "a\u00a0\u009b\n": "1", "\xc3\xff\xc3\xa9": "1",
	}
	for key, value := range want {
		put(t, n, key, value)
	}
	d := startDriver(t, s.language, nil, n.HTTPURL())
	d.do("mirror", s.pattern, options{"cache": s.path})
	s.awaitSaved(want)
	for e := range s.load().All() {
		if stored, err := n.Get(t.Context(), e.Key); err != nil || stored.Revision != e.Revision {
			t.Errorf("the file has %q at revision %d, and the node has %v, %v", e.Key, e.Revision, stored, err)
		}
	}
	d.do("close")

	g := newGate(t, n)
	g.cut()
	d = startDriver(t, s.language, nil, g.URL)
	d.do("mirror", s.pattern, options{"cache": s.path, "wait": false})
	if got := result[[]string](d, "changed"); len(got) != len(want) {
		t.Errorf("the mirror starts with the keys %q, want %d", got, len(want))
	}
	put(t, n, "new", "")
	g.open(t, n)
	if got := result[[]string](d, "changed"); !slices.Equal(got, []string{"new"}) {
		t.Errorf("the changed keys are %q, want only the new one", got)
	}
}

func cachePatternSpellings(t *testing.T, s service) {
	const plain = "a\u00a0\u1680\u2000\u2009\u200a\u2028\u2029\u202f\u205f\u3000\ufeff%20%25C2%25A0é.*"
	key, err := fanout.ParseSubjectForm(strings.TrimSuffix(plain, "*") + "b")
	if err != nil {
		t.Fatal(err)
	}
	n, want := nodetest.Start(t), values{key: "1"}
	put(t, n, key, "1")
	for _, written := range []string{plain, fanout.EscapeBlanks(plain)} {
		s.path, s.pattern = filepath.Join(t.TempDir(), "keys"), written
		s.prime(want, n.HTTPURL())
		if text := readFile(t, s.path); !strings.Contains(text, `"pattern":"`+plain+`"`) {
			t.Errorf("the file is %q, want the pattern %q", text, plain)
		}
		for _, s.pattern = range []string{plain, fanout.EscapeBlanks(plain)} {
			s.startOffline().reads(want)
		}
	}
}

func cacheUnusableFile(t *testing.T, s service) {
	golden := readFile(t, goldenCache)
	edit := func(old, new string) string { return strings.Replace(golden, old, new, 1) }
	d := startDriver(t, s.language, nil, "http://"+freeport.Address(t))
	ignored := func(path, reason string) {
		t.Helper()
		d.do("mirror", s.pattern, options{"cache": path, "wait": false})
		d.reads(values{})
		d.do("close")
		d.loggedOnce("ignoring the cache file " + path + ": " + reason)
	}
	for reason, texts := range map[string][]string{
		"it is corrupt": {
			"", "null", "[]", golden[:len(golden)/2], strings.Repeat("[", 100_000), edit(`"keys"`, `"entries"`),
			edit(`"keys":[`, `"keys":[null,`), edit(`"keys":`, `"keys":"","more":`), edit(`:812`, `:-1`), edit(`:812`, `:"812"`),
			edit(`"5f0c2a91"`, `5`), edit(`2026-`, `never`), edit(`app.color`, `db.color`), edit(`app.color`, `app.empty`),
			edit(`"value":"blue",`, ``), edit(`"blue"`, `4`), edit(`"blue"`, `"","base64":""`), edit(`blue`, "bl\xffe"),
			edit(`blue`, `\ud83d`), edit(`iVBOR`, `!`),
		},
		"it has format 2":       {edit(`"format":1`, `"format":2`), `{"keys":{},"format":2}`},
		"it is for the pattern": {edit(`app.>`, `db.>\n`)},
	} {
		for _, text := range texts {
			path := filepath.Join(t.TempDir(), "keys")
			writeFile(t, path, text)
			ignored(path, reason)
		}
	}
	writeFile(t, s.path, golden)
	if err := os.Truncate(s.path, 256<<20+1); err != nil {
		t.Fatal(err)
	}
	ignored(s.path, "it is larger than 256 MiB")
	ignored(t.TempDir(), "it is not a regular file")
	s.prime(values{"app.a": "1"}, newScriptedNode(t, "", 1, "1").URL)
}

// cacheUnwritableFile: a failed write causes one warning and is retried, and only a regular file is replaced.
func cacheUnwritableFile(t *testing.T, s service) {
	if err := syscall.Mkfifo(s.path, 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t)
	d := s.start(n.HTTPURL())
	d.awaitLog("cannot write the cache file " + s.path + ": it is not a regular file")
	d.do("wait", write(t, n, "app.a", "1").Revision)
	if err := os.Remove(s.path); err != nil {
		t.Fatal(err)
	}
	s.awaitSaved(values{"app.a": "1"})
	d.loggedOnce("cannot write the cache file")
}

// cacheLinksAndLeftovers: a symbolic link stays even before its target exists, and a killed process's temporary file does not.
func cacheLinksAndLeftovers(t *testing.T, s service) {
	dir := filepath.Dir(s.path)
	link, leftover := newService(t, s.language), filepath.Join(dir, ".keys.0123456789abcdef.tmp")
	for _, path := range []string{leftover, filepath.Join(dir, ".keys.mine.tmp")} {
		writeFile(t, path, "")
		if err := os.Chtimes(path, time.Unix(1, 0), time.Unix(1, 0)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink(s.path, link.path); err != nil {
		t.Fatal(err)
	}
	link.start(newScriptedNode(t, "", 1, "1").URL)
	s.awaitSaved(values{"app.a": "1"})
	wait.Eventually(t, "only the leftover is removed", func() bool {
		left, _ := os.ReadDir(dir)
		return len(left) == 2 && left[0].Name() == ".keys.mine.tmp"
	})
}

// cacheSavedOnClose: the last state of a burst is in the file when close returns, unless the disk is slow.
func cacheSavedOnClose(t *testing.T, s service) {
	n := nodetest.Start(t)
	wait.Retry(t, func() error {
		d := s.start(n.HTTPURL())
		want := values{}
		for range 20 {
			want["app.a"] = fmt.Sprint(n.Revision())
			d.do("wait", write(t, n, "app.a", want["app.a"]).Revision)
		}
		d.do("close")
		if got := s.saved(); !maps.Equal(got, want) {
			return fmt.Errorf("the file holds %v, want %v", got, want)
		}
		return nil
	})
}

// TestCacheInPreforkServers: workers that share a file start from it during an outage and while a bad value is stored,
// and catch up. A worker that replaces one during an outage prefers a later file to what it has inherited.
func TestCacheInPreforkServers(t *testing.T) {
	t.Parallel()
	gunicorn := debianPython + " -m gunicorn --workers 2 --bind ADDRESS "
	for name, command := range map[string]string{
		"gunicorn":             gunicorn + "--preload wsgi_cache",
		"gunicorn, no preload": gunicorn + "wsgi_cache",
		"gevent":               gunicorn + "--preload --worker-class gevent wsgi_cache_gevent",
		"uWSGI":                uwsgiCommand + "wsgi_cache",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, s, web := nodetest.Start(t), newService(t, python), member{http: freeport.Address(t)}
			put(t, n, "app.a", "1")
			s.prime(values{"app.a": "1"}, n.HTTPURL())
			put(t, n, "app.a", "bad")
			g := newGate(t, n)
			g.cut()
			env := []string{"NODE_URL=" + g.URL, "CACHE_FILE=" + s.path, "PYTHONPATH=../python:testdata"}
			server := start(t, env, strings.Fields(strings.Replace(command, "ADDRESS", web.http, 1)))
			awaitWorkers := func(value, stale string) []int {
				var pids sync.Map
				var all []int
				wait.Eventually(t, fmt.Sprintf("every worker runs with %s, stale: %q", value, stale), func() bool {
					var requests sync.WaitGroup
					for range 4 { // simultaneous requests reach different workers
						requests.Go(func() {
							var w struct {
								mirrored
								Applied values
								PID     int
							}
							if web.get("/", &w) && w.Values["app.a"] == value && w.Applied["app.a"] == value &&
								strings.Contains(w.Stale, stale) && (w.Stale == "") == (stale == "") {
								pids.Store(w.PID, true)
							}
						})
					}
					requests.Wait()
					all = nil
					for pid := range pids.Range {
						all = append(all, pid.(int))
					}
					return len(all) == 2
				})
				return all
			}
			awaitWorkers("1", "503")
			g.open(t, n)
			awaitWorkers("1", "was rejected")
			// A master that loaded its keys any later could replace the file that this test writes below.
			mirrors := 3
			if name == "gunicorn, no preload" {
				mirrors = 2
			}
			wait.Eventually(t, "every process has loaded the keys", func() bool {
				return strings.Count(server.stderr.String(), "rejected revision") >= mirrors
			})
			put(t, n, "app.a", "2")
			pids := awaitWorkers("2", "")
			s.awaitSaved(values{"app.a": "2"})

			g.cut()
			awaitWorkers("2", "503")
			later := values{"app.a": "3"}
			s.save(s.load().Cluster, n.Revision()+1, later)
			for _, pid := range pids {
				if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
					t.Fatal(err)
				}
			}
			awaitWorkers("3", "503")
		})
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}
