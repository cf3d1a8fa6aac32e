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
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

const (
	goldenCache = "../../internal/client/mirror/testdata/format1.json"
	startedLog  = "; starting with the keys of revision "
)

// cacheScenarios cover what lastGoodRules cannot: the options of Python and JavaScript, their
// parsers, and HTTP.
var cacheScenarios = map[string]func(*testing.T, service){
	"short timeout":        cacheShortTimeout,
	"behind a proxy":       cacheBehindProxy,
	"rejected file":        cacheRejectedFile,
	"cluster first":        cacheClusterFirst,
	"slow load":            cacheSlowLoad,
	"no quorum":            cacheNoQuorum,
	"older revisions":      cacheOlderRevisions,
	"slow worker":          cacheSlowWorker,
	"unknown cluster":      cacheUnknownCluster,
	"without waiting":      cacheWithoutWaiting,
	"golden file":          cacheGoldenFile,
	"any key and value":    cacheAnyKeyAndValue,
	"pattern spellings":    cachePatternSpellings,
	"unusable file":        cacheUnusableFile,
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
	layers        []string // if set, launch uses these instead of the pattern
}

func newService(t *testing.T, l language) service {
	return service{t: t, language: l, path: filepath.Join(t.TempDir(), "keys"), pattern: "app.>"}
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
func (s service) load() *mirror.Snapshot {
	file, saved := mirror.OpenFile(s.path, mirror.One(s.pattern), slog.New(slog.DiscardHandler))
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
	file, _ := mirror.OpenFile(s.path, mirror.One(s.pattern), wait.Logger(s.t))
	file.Save(mirror.One(">").State(revision, puts), cluster)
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

// cacheShortTimeout: the client's timeout also limits the wait for a node. A missing file causes no
// warning.
func cacheShortTimeout(t *testing.T, s service) {
	d := startDriver(t, s.language, options{"timeout": 0.1}, "http://"+freeport.Address(t))
	d.fails("Unavailable", "mirror", s.pattern, options{"cache": s.path})
	if strings.Contains(d.stderr.String(), "cache file") {
		t.Error("a missing file caused a warning")
	}
	s.save("5f0c2a91", 1, old)
	d.do("report", s.pattern, "status", "service", options{"cache": s.path})
	d.runsFromFile(old)
}

// cacheBehindProxy: the mirror catches up with only the differences.
func cacheBehindProxy(t *testing.T, s service) {
	n, good := nodetest.Start(t), values{"app.same": "1", "app.changed": "1", "app.deleted": "1"}
	for key, value := range good {
		put(t, n, key, value)
	}
	g := newGate(t, n)
	s.prime(good, g.URL)
	batch(t, n, node.OpPut("app.same", []byte("1")), node.OpPut("app.changed", nil), node.OpDelete("app.deleted"), node.OpPut("app.new", nil))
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

// cacheRejectedFile: if the application also rejects the file, the mirror behaves as it does
// without one.
func cacheRejectedFile(t *testing.T, s service) {
	s.save("5f0c2a91", 9, values{"app.a": "bad"})
	d := startDriver(t, s.language, options{"timeout": 0.1}, "http://"+freeport.Address(t))
	d.fails("Unavailable", "report", s.pattern, "status", "service", options{"cache": s.path})
	d.loggedOnce("its keys are rejected: app.a is bad")

	s.start(newScriptedNode(t, noQuorum, 5, "older").URL).runsWith(values{"app.a": "older"})
}

// startsFromCluster checks that a new mirror does not use the file.
func (s service) startsFromCluster(urls ...string) {
	s.t.Helper()
	d := startDriver(s.t, s.language, nil, urls...)
	start := func(urls ...string) values {
		s.path = filepath.Join(s.t.TempDir(), "keys")
		s.save("5f0c2a91", 1, values{"app.a": "saved"})
		before := len(result[[]values](d, "accepted"))
		d.do("connect", urls, options{})
		d.do("report", s.pattern, "status", "service", options{"cache": s.path})
		defer d.do("close")
		return result[[]values](d, "accepted")[before]
	}
	start(newScriptedNode(s.t, "", 2, "current").URL) // on a busy host, a process needs seconds for its first request
	const nodePatience = time.Second                  // after which a mirror leaves a silent node
	wait.Unpaused(s.t, nodePatience, func() error {
		if first := start(urls...); first["app.a"] != "current" {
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
		pace := time.NewTicker(mirror.StartTimeout / 30)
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

// cacheNoQuorum: a node without a quorum provides the keys only if they are at least as new as the
// file's.
func cacheNoQuorum(t *testing.T, s service) {
	nodes := clusterWith(t, "app.a", "node")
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

// cacheOlderRevisions: a lower revision replaces the keys only if a leader confirms it, with or
// without a file.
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

// cacheUnknownCluster: a file that names no cluster is not taken for one of another cluster.
func cacheUnknownCluster(t *testing.T, s service) {
	s.save("", 1, values{"app.b": "1", "app.c": "1"})
	d := s.start(newScriptedNode(t, "", 2, "1").URL)
	s.awaitSaved(values{"app.a": "1"})
	d.awaitState(values{"app.a": "1"})
}

// cacheWithoutWaiting: a mirror that does not wait for a node still waits until the application has
// the file's state.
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

// cacheAnyKeyAndValue: Go reads what the language writes, and the language finds no difference when
// it catches up.
func cacheAnyKeyAndValue(t *testing.T, s service) {
	s.pattern = ">"
	n, want := nodetest.Start(t), values{
		"__proto__": "1", "constructor": "", "größe.😀": "é\n\x00\u2028😀", "\uffff": "\ufeff1", "binary": "\xff\x00a",
		"50% off*>": "1", ".a...b.": "1", "..": "1", "a\u00a0\u009b\n": "1", "\xc3\xff\xc3\xa9": "1",
	}
	for key, value := range want {
		put(t, n, key, value)
	}
	g := newGate(t, n)
	d := startDriver(t, s.language, nil, g.URL)
	d.do("mirror", s.pattern, options{"cache": s.path})
	s.awaitSaved(want)
	for e := range s.load().All() {
		if stored, err := n.Get(t.Context(), e.Key); err != nil || stored.Revision != e.Revision {
			t.Errorf("the file has %q at revision %d, and the node has %v, %v", e.Key, e.Revision, stored, err)
		}
	}
	d.do("close")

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
		s.edit("servers", nil)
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

// cacheLinksAndLeftovers: a symbolic link stays even before its target exists, and a killed
// process's temporary file does not.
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

// cacheSavedOnClose: the last state of a burst is in the file when close returns, unless the disk
// is slow.
func cacheSavedOnClose(t *testing.T, s service) {
	const saveTimeout = 2 * time.Second // the shortest of the clients
	n := nodetest.Start(t)
	wait.InTime(t, "close", saveTimeout, func() (time.Duration, error) {
		d := s.start(n.HTTPURL())
		want := values{}
		for range 20 {
			want["app.a"] = fmt.Sprint(n.Revision())
			d.do("wait", write(t, n, "app.a", want["app.a"]).Revision)
		}
		began := time.Now()
		d.do("close")
		took := time.Since(began)
		if got := s.saved(); !maps.Equal(got, want) {
			return took, fmt.Errorf("the file holds %v, want %v", got, want)
		}
		return took, nil
	})
}

// TestCacheInPreforkServers: workers that share a file start from it during an outage and while a
// bad value is stored, and catch up. A worker that replaces one during an outage prefers a later
// file to what it has inherited.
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
			g := newGate(t, n)
			s.prime(values{"app.a": "1"}, g.URL)
			put(t, n, "app.a", "bad")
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
			// A master that loaded its keys any later could replace the file that this test writes
			// below.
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
