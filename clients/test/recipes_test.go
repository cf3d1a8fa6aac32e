//go:build clients

package clients_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// cacheSize replaces the recipe's limit of 10,000 rows.
const cacheSize = 30

// database holds a counter per row, and serves it over HTTP.
type database struct {
	mu      sync.Mutex
	rows    map[string]int
	queries map[string]int
	delay   func() // runs once, between the next query and its response
}

func (d *database) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	id, delay := r.URL.Path[1:], d.delay
	row := d.rows[id]
	d.queries[id]++
	d.delay = nil
	d.mu.Unlock()
	if delay != nil {
		delay()
	}
	fmt.Fprint(w, row)
}

// update changes a row, and returns its new value.
func (d *database) update(id string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rows[id]++
	return d.rows[id]
}

func (d *database) state(id string) (row, queries int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rows[id], d.queries[id]
}

// shop is a process that runs the cache invalidation recipe.
type shop struct {
	t     *testing.T
	url   string
	db    *database
	other *nats.Client     // stands for the other processes
	links []*faultnet.Link // between the process and each node
}

// startShop runs the recipe as the manual shows it, except for its addresses and its size.
func startShop(t *testing.T, l language, c cluster) *shop {
	s := &shop{t: t, db: &database{rows: make(map[string]int), queries: make(map[string]int)}}
	db := httptest.NewServer(s.db)
	t.Cleanup(db.Close)
	var urls, direct []string
	for _, m := range c {
		scheme, address := "http://", m.http
		if l == golang {
			scheme, address = "nats://", m.nats
		}
		link := faultnet.NewLink(t, address)
		s.links, urls, direct = append(s.links, link), append(urls, scheme+link.Addr()), append(direct, m.nats)
	}
	var err error
	if s.other, err = nats.Dial(t.Context(), strings.Join(direct, ",")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.other.Close)

	code := strings.ReplaceAll(invalidationRecipe(t, l), "10_000", strconv.Itoa(cacheSize))
	command := append(l.script("recipe"), strings.ReplaceAll(code, `"NODES"`, `["`+strings.Join(urls, `", "`)+`"]`))
	if l == golang {
		command = []string{buildRecipe(t, code), strings.Join(urls, ",")}
	}
	s.url = "http://127.0.0.1:" + start(t, nil, command, db.URL).line()
	return s
}

// invalidationRecipe returns the recipe's code, with NODES in place of the HTTP URL.
func invalidationRecipe(t *testing.T, l language) string {
	if l == python {
		return examples(t, l, "docs/guide/recipes.md", "NODES")[0]
	}
	name := map[language]string{golang: "main.go", javascript: "cache.mjs"}[l]
	code, err := os.ReadFile(filepath.Join("../../examples/invalidation", name))
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(string(code), "http://localhost:8080", "NODES")
}

// buildRecipe compiles the Go recipe with the main function in testdata.
func buildRecipe(t *testing.T, code string) (binary string) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"recipe.go":    strings.Replace(code, "func main()", "func _()", 1),
		"overlay.json": fmt.Sprintf(`{"Replace": {"testdata/recipe/recipe.go": %q}}`, filepath.Join(dir, "recipe.go")),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	binary = filepath.Join(dir, "recipe")
	run(t, ".", []string{"go", "build", "-ldflags=-s -w", "-overlay", filepath.Join(dir, "overlay.json"), "-o", binary, "./testdata/recipe"})
	return binary
}

// request may be called from any goroutine.
func (s *shop) request(method, id string) (row int) {
	r, err := http.NewRequestWithContext(s.t.Context(), method, s.url+"/"+id, nil)
	if err != nil {
		panic(err)
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Errorf("the recipe failed: %v", err)
		return -1
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	row, _ = strconv.Atoi(string(body))
	return row
}

func (s *shop) read(id string) int   { return s.request(http.MethodGet, id) }
func (s *shop) invalidate(id string) { s.request(http.MethodPost, id) }

// writeElsewhere changes a row as another process would. Its key outlasts the test, so no expiry
// hides a lost invalidation.
func (s *shop) writeElsewhere(id string) {
	s.db.update(id)
	if _, err := s.other.Put(wait.Bounded(s.t), "rows.product."+id, nil, nats.TTL(time.Hour)); err != nil {
		s.t.Errorf("invalidating row %s: %v", id, err)
	}
}

// awaitCached waits until the process returns the current row without a query.
func (s *shop) awaitCached(id string) {
	s.t.Helper()
	wait.Eventually(s.t, "the cache holds the current value of row "+id, func() bool {
		row, before := s.db.state(id)
		got := s.read(id)
		_, after := s.db.state(id)
		return got == row && after == before
	})
}

// awaitEvents waits until the process has handled every earlier invalidation.
func (s *shop) awaitEvents() {
	s.t.Helper()
	s.awaitCached("marker")
	s.writeElsewhere("marker")
	s.awaitCached("marker")
}

// expectKept checks that a row stays in the cache during a fault. It changes the row without an
// invalidation, so only the cache can return the old value afterward.
func (s *shop) expectKept(id string, fault func()) {
	s.t.Helper()
	s.awaitCached(id)
	old := s.db.update(id) - 1
	fault()
	wait.Eventually(s.t, "the process returns the row that it had cached", func() bool { return s.read(id) == old })
}

// disconnect interrupts the watch, and waits until the process bypasses its cache.
func (s *shop) disconnect() {
	s.t.Helper()
	s.awaitCached("probe")
	s.links[0].Refuse()
	want := s.db.update("probe")
	wait.Eventually(s.t, "the process bypasses its cache", func() bool { return s.read("probe") == want })
	s.writeElsewhere("probe")
}

// reconnect ends an outage in which a row has changed, and reads that row until it is cached again.
// No read may return the old value.
func (s *shop) reconnect(id string) {
	s.t.Helper()
	want, queries := s.db.state(id)
	s.links[0].Allow()
	for ctx := wait.Bounded(s.t); ctx.Err() == nil; queries++ {
		if got := s.read(id); got != want {
			s.t.Fatalf("row %s = %d after the outage, want %d", id, got, want)
		}
		if _, now := s.db.state(id); now == queries {
			return
		}
	}
	s.t.Fatal("the process still bypasses its cache")
}

// writeConcurrently has a reader and two writers, one of them in the process, compete for each of
// several rows. It calls fault when they are half done.
func (s *shop) writeConcurrently(fault func()) {
	const rounds = 20
	ids, once := []string{"a", "b c", "d.e"}, sync.OnceFunc(fault)
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() {
			for range 3 * rounds {
				s.read(id)
			}
		})
		wg.Go(func() {
			for range rounds {
				s.writeElsewhere(id)
			}
		})
		wg.Go(func() {
			for i := range rounds {
				if i == rounds/2 {
					once()
				}
				written := s.db.update(id)
				s.invalidate(id)
				if got := s.read(id); got < written {
					s.t.Errorf("row %s = %d after the process wrote %d", id, got, written)
				}
			}
		})
	}
	wg.Wait()
	for _, id := range ids {
		s.awaitCached(id)
	}
}

// invalidationScenarios run against one node.
var invalidationScenarios = map[string]func(*testing.T, *shop){
	"invalidation during a slow query": func(t *testing.T, s *shop) {
		queried, proceed := make(chan struct{}), make(chan struct{})
		s.db.mu.Lock()
		s.db.delay = func() { close(queried); <-proceed }
		s.db.mu.Unlock()
		var reader sync.WaitGroup
		finish := sync.OnceFunc(func() { close(proceed); reader.Wait() })
		defer finish()
		reader.Go(func() { s.read("slow") })
		wait.Within(t, "the query", func() struct{} { return <-queried })
		s.writeElsewhere("slow")
		s.awaitEvents()
		finish()
		if got := s.read("slow"); got != 1 {
			t.Errorf("row = %d, want 1: the slow query has cached the old row", got)
		}
	},
	"own write before its event": func(t *testing.T, s *shop) {
		s.invalidate("first") // a client's first write needs a reply, which brings the leader's clock
		s.awaitCached("own")
		s.links[0].Hold(false, true)
		s.db.update("own")
		var writer sync.WaitGroup
		defer writer.Wait()
		defer s.links[0].Heal()
		writer.Go(func() { s.invalidate("own") })
		wait.Eventually(t, "the process has put the key", func() bool {
			_, err := s.other.Get(t.Context(), "rows.product.own")
			return err == nil
		})
		if got := s.read("own"); got != 1 {
			t.Errorf("row = %d, want the process's own write, 1", got)
		}
	},
	"expiry": func(t *testing.T, s *shop) {
		s.awaitCached("old")
		s.db.update("old")
		s.invalidate("old")
		if e, err := s.other.Get(t.Context(), "rows.product.old"); err != nil || e.TTL == 0 {
			t.Fatalf("the row's key = %+v, %v; want a key with a TTL", e, err)
		}
		s.awaitEvents()
		s.awaitCached("old")
		s.db.update("old") // by a writer that dies before it can invalidate the row again
		if err := s.other.Renew(t.Context(), "rows.product.old", time.Second); err != nil {
			t.Fatal(err)
		}
		s.awaitCached("old")
	},
	"outage": func(t *testing.T, s *shop) {
		s.awaitCached("missed")
		s.expectKept("kept", func() {
			s.disconnect()
			for range 20 { // the replay takes a while to reach the row
				if _, err := s.other.Put(wait.Bounded(t), "rows.product.large", make([]byte, 200_000)); err != nil {
					t.Fatal(err)
				}
			}
			s.writeElsewhere("missed")
			if _, err := s.other.Delete(wait.Bounded(t), "rows.product.missed"); err != nil { // as if it had expired
				t.Fatal(err)
			}
			s.reconnect("missed")
		})
	},
	"lost invalidation": func(t *testing.T, s *shop) {
		s.awaitCached("lost")
		s.disconnect()
		s.db.update("lost")
		s.writeElsewhere("purged") // no node can replay this put, so any row may be affected
		if _, err := s.other.Delete(wait.Bounded(t), "rows.product.purged", nats.Purge()); err != nil {
			t.Fatal(err)
		}
		s.reconnect("lost")
	},
	"more rows than fit": func(t *testing.T, s *shop) {
		cached := 0
		for i := range 3 * cacheSize {
			s.read(fmt.Sprint(i))
		}
		for i := 3*cacheSize - 1; i >= 0; i-- {
			s.read(fmt.Sprint(i))
			if _, queries := s.db.state(fmt.Sprint(i)); queries == 1 {
				cached++
			}
		}
		if cached > cacheSize {
			t.Errorf("the cache held %d rows, want at most %d", cached, cacheSize)
		}
	},
	"concurrent writers": func(_ *testing.T, s *shop) { s.writeConcurrently(func() {}) },
}

// TestCacheInvalidationRecipe runs the code in docs/guide/recipes.md and examples/invalidation.
func TestCacheInvalidationRecipe(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		s := startShop(t, l, startCluster(t, 1))
		for name, scenario := range invalidationScenarios {
			t.Run(name, func(t *testing.T) {
				s.t = t
				s.awaitEvents()
				scenario(t, s)
			})
		}
		t.Run("failover", func(t *testing.T) {
			c := startCluster(t, 3)
			s := startShop(t, l, c)
			s.awaitEvents()
			s.writeConcurrently(c[c.leader(t)].Kill)
		})
		t.Run("rolling restart", func(t *testing.T) {
			c := startCluster(t, 3)
			s := startShop(t, l, c)
			s.expectKept("kept", func() {
				for i := range c {
					c[i].restart(t)
					s.awaitEvents()
				}
			})
		})
	}, golang, python, javascript)
}

// TestFeatureFlagRecipe starts a node as docs/guide/recipes.md does, and loads the recipe's page during
// an outage. The login that the page gives away can read the flags, and do nothing else.
func TestFeatureFlagRecipe(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../docs/guide/recipes.md")
	if err != nil {
		t.Fatal(err)
	}
	find := func(pattern string) []string {
		t.Helper()
		_, recipe, _ := strings.Cut(string(text), "## Feature flags in a web page\n")
		match := regexp.MustCompile(pattern).FindStringSubmatch(recipe)
		if match == nil {
			t.Fatalf("nothing in the recipe matches %s", pattern)
		}
		return match[1:]
	}
	dir, layout := t.TempDir(), proctest.NewLayout(t, 1)
	if err := os.WriteFile(filepath.Join(dir, "users.conf"), []byte(find("(?s)```conf\n(.*?)```")[0]), 0o600); err != nil {
		t.Fatal(err)
	}
	flags := strings.Fields(find(`(?m)^watchcast node (.*)`)[0])
	cmd := exec.Command(watchcast(t)[0], append([]string{"node"}, layout.Args(0, flags...)...)...)
	cmd.Dir = dir
	n := member{Process: proctest.Start(t, cmd), http: layout.HTTP[0], nats: layout.NATS[0]}
	wait.Eventually(t, "the node is ready", func() bool { return n.get("/readyz", nil) })

	outage := faultnet.NewLink(t, n.http)
	outage.Refuse()
	script := strings.NewReplacer(
		"./watchcast/", "../javascript/src/",
		"localhost:8080", outage.Addr(),
		"for await", `console.log("loaded"); for await`,
	).Replace(find(`(?s)<script.*?>(.*?)</script>`)[0])
	page := start(t, nil, []string{"node", "--input-type=module", "--eval"},
		"const document = { querySelector: () => ({ set hidden(is) { console.log(is ? 'hidden' : 'shown'); } }) };"+script)
	expect := func(want string) {
		t.Helper()
		if got := page.line(); got != want {
			t.Fatalf("the page is %s, want %s", got, want)
		}
	}
	expect("loaded")
	outage.Allow()
	expect("hidden")
	run(t, dir, watchcast(t), append(strings.Fields(find("`watchcast (put .*?)`")[0]), "--server", n.nats)...)
	expect("shown")

	const origin = "http://localhost:3000"
	login := find(`user: "(.*?)", password: "(.*?)"`)
	send := func(request, body string, login []string) *http.Response {
		t.Helper()
		method, path, _ := strings.Cut(request, " ")
		r, err := http.NewRequestWithContext(t.Context(), method, "http://"+n.http+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Origin", origin)
		if method == http.MethodOptions {
			r.Header.Set("Access-Control-Request-Method", http.MethodGet)
		}
		if login != nil {
			r.SetBasicAuth(login[0], login[1])
		}
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		return response
	}
	// Node.js ignores CORS. A browser needs the origin allowed in its preflight request, which has
	// no login, and in the watch.
	for request, login := range map[string][]string{"OPTIONS /v1/watch?match=flags.>": nil, "GET /v1/watch?match=flags.>&initial": login} {
		response := send(request, "", login)
		if allowed := response.Header.Get("Access-Control-Allow-Origin"); response.StatusCode/100 != 2 || allowed != origin {
			t.Errorf("%s returns %s and allows the origin %q, want success and %s", request, response.Status, allowed, origin)
		}
	}
	for request, body := range map[string]string{
		"PUT /v1/kv/flags.notice":     "off",
		"DELETE /v1/kv/flags.notice":  "",
		"POST /v1/batch":              `[{"op": "put", "key": "flags.notice", "value": "off"}]`,
		"GET /v1/kv/db.password":      "",
		"GET /v1/history/db.password": "",
		"GET /v1/kv":                  "",
		"GET /v1/watch?match=db.>":    "",
		"GET /v1/backup":              "",
	} {
		if response := send(request, body, login); response.StatusCode != http.StatusForbidden {
			t.Errorf("%s with the page's login returns %s, want 403", request, response.Status)
		}
		if response := send(request, body, nil); response.StatusCode != http.StatusUnauthorized {
			t.Errorf("%s without a login returns %s, want 401", request, response.Status)
		}
	}
}
