package keys_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/http/kvapi"
)

var (
	mutationSeed  = flag.Uint64("mutated.seed", 1, "seed of the random mutations in TestMutatedRequests")
	mutationCount = flag.Int("mutated.count", longtest.Pick(2000, 20_000), "number of random requests in TestMutatedRequests")
)

// TestMutatedRequests sends variants of valid requests through the whole NATS and HTTP handlers of a
// node. Each must get a reply other than 500, and the node must log no panic.
func TestMutatedRequests(t *testing.T) {
	t.Run("one change", func(t *testing.T) {
		target := startTarget(t)
		for _, r := range slices.Concat(target.valid, target.disruptive) {
			if code := target.send(r); code >= 400 {
				t.Errorf("%v is meant to be valid, but got %d", r, code)
			}
			target.sendAll(slices.Concat(r.withEdges(), r.withFieldsOf(target.valid)))
		}
	})
	t.Run("several changes", func(t *testing.T) {
		target, random := startTarget(t), rand.New(rand.NewPCG(*mutationSeed, 0))
		requests := make([]probe, *mutationCount)
		for i := range requests {
			requests[i] = pick(random, target.valid)
			for range 2 + random.IntN(3) {
				requests[i] = requests[i].mutate(random, target.valid)
			}
		}
		target.sendAll(requests)
	})
}

// probe is a NATS or HTTP request.
type probe struct {
	method string // empty for NATS
	route  string // the start of the subject or path
	fields []field
}

// field is a header, a query parameter if its name starts with "?", keyField or bodyField.
type field struct{ name, value string }

const (
	keyField  = "key" // the rest of the subject or path
	bodyField = "body"
)

// newProbe takes a subject, or a method and a path, and then pairs of a name and a value.
func newProbe(route string, pairs ...string) (p probe) {
	if method, path, isHTTP := strings.Cut(route, " "); isHTTP {
		p.method, route = method, path
	}
	p.route = route
	for pair := range slices.Chunk(pairs, 2) {
		p.fields = append(p.fields, field{pair[0], pair[1]})
	}
	return p
}

func (p probe) String() string { return fmt.Sprintf("%s %s %.500q", p.method, p.route, p.fields) }

// with returns p with the fields from i to j replaced.
func (p probe) with(i, j int, fields ...field) probe {
	p.fields = slices.Concat(p.fields[:i], fields, p.fields[j:])
	return p
}

// set returns p with f in place of the fields of that name.
func (p probe) set(f field) probe {
	p.fields = append(slices.DeleteFunc(slices.Clone(p.fields), func(old field) bool { return old.name == f.name }), f)
	return p
}

// edges replace the parts of a value.
var edges = []string{
	"", "0", "1", "2", "-1", "2147483647", "9223372036854775807", "18446744073709551614", "18446744073709551615",
	"true", "null", "*", ">", "%", "\xff", strings.Repeat("k", 1025),
}

// partPattern matches the parts of positions, patterns, windows, queries and JSON, also empty ones.
var partPattern = regexp.MustCompile(`[^-. \n&=:,"{}\[\]]*`)

func (f field) parts() [][]int { return partPattern.FindAllStringIndex(f.value, 40) }

func (f field) withPart(part []int, text string) field {
	return field{f.name, f.value[:part[0]] + text + f.value[part[1]:]}
}

// withEdges returns p without each field, with each field twice, and with each edge in each part.
func (p probe) withEdges() (all []probe) {
	for i, f := range p.fields {
		all = append(all, p.with(i, i+1), p.with(i, i, f))
		for _, part := range f.parts() {
			for _, edge := range edges {
				all = append(all, p.with(i, i+1, f.withPart(part, edge)))
			}
		}
	}
	return all
}

// withFieldsOf combines p with each field of the requests in its protocol.
func (p probe) withFieldsOf(others []probe) (all []probe) {
	seen := make(map[field]bool)
	for _, other := range others {
		for _, f := range other.fields {
			if p.sharesProtocol(other) && !seen[f] {
				seen[f], all = true, append(all, p.set(f))
			}
		}
	}
	return all
}

func (p probe) sharesProtocol(other probe) bool { return (p.method == "") == (other.method == "") }

// mutate makes one random change, which usually takes something from a similar request.
func (p probe) mutate(random *rand.Rand, valid []probe) probe {
	anyRoute := random.IntN(4) == 0
	other := pick(random, slices.DeleteFunc(slices.Clone(valid), func(other probe) bool {
		return !p.sharesProtocol(other) || !anyRoute && other.route != p.route
	}))
	if len(p.fields) == 0 || len(other.fields) == 0 || random.IntN(8) == 0 {
		return probe{other.method, other.route, p.fields}
	}
	i, theirs := random.IntN(len(p.fields)), pick(random, other.fields)
	f, text := p.fields[i], pick(random, edges)
	switch random.IntN(8) {
	case 0:
		return p.with(i, i+1)
	case 1, 2, 3:
		return p.set(theirs)
	case 4:
		text = strconv.Itoa(random.IntN(64)) // such as a revision of the store
	case 5, 6:
		part := pick(random, theirs.parts())
		text = theirs.value[part[0]:part[1]]
	}
	return p.with(i, i+1, f.withPart(pick(random, f.parts()), text))
}

func pick[T any](random *rand.Rand, from []T) T { return from[random.IntN(len(from))] }

// target is a node, and the requests that are valid for its store.
type target struct {
	t          *testing.T
	conn       *natsgo.Conn
	web        *http.Client
	url        string
	log        *clustertest.Log
	valid      []probe
	disruptive []probe // valid too, but they make the positions and revisions in the others obsolete
}

// startTarget starts a node whose lists take several chunks, and whose ring has lost changes that
// the history still has.
func startTarget(t *testing.T) *target {
	config, log := clustertest.SingleInMemory(t), new(clustertest.Log)
	clustertest.WithHTTP(&config)
	config.Logger, config.Ring.Slots = slog.New(slog.NewTextHandler(log, nil)), 16
	n := clustertest.StartReady(t, config)
	web := &http.Client{
		Transport:     &http.Transport{MaxIdleConnsPerHost: concurrentProbes},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	t.Cleanup(web.CloseIdleConnections)
	x := &target{t: t, conn: clustertest.Connect(t, n.NATSURL()), web: web, url: n.HTTPURL(), log: log}

	longKey := "app." + strings.Repeat("k", 300)
	first := clustertest.Put(t, n, longKey, "")
	x.send(newProbe("kv.batch", bodyField, `[{"op":"put","key":"app.a","value":"1"},{"op":"put","key":"app.b","value":"2"}]`))
	x.send(newProbe("kv.put", keyField, "lease", "Kv-TTL", "1h"))
	for i := range 20 {
		clustertest.Put(t, n, fmt.Sprint("app.", i%4), strconv.Itoa(i))
	}
	small, _ := clustertest.BackupOf(t, n)
	clustertest.Put(t, n, "large.a", strings.Repeat("a", protocol.ChunkBytes))
	clustertest.Put(t, n, "large.b", strings.Repeat("\xff", protocol.ChunkBytes))
	old, now := fmt.Sprint(first), fmt.Sprint(clustertest.Put(t, n, "app.a", "2"))
	position := old + "-" + n.ClusterID()[:8]
	listing, _ := protocol.ParseFollowPosition(position)
	listing.After = longKey

	add := func(route string, pairs ...string) { x.valid = append(x.valid, newProbe(route, pairs...)) }
	for _, kv := range []string{"kv.", "kv.stale."} {
		add(kv+"get", keyField, "app.a")
		add(kv+"get", keyField, "app.a", "Kv-At-Rev", now)
		add(kv+"get", keyField, "app.a", "Kv-History", "true")
		add(kv+"list", bodyField, "large.*\napp.a", "Watch-Encoding", "binary")
		add(kv+"list", keyField, "app", bodyField, "app.>", "Kv-After", "app.1", "Kv-At", now, "Watch-No-Values", "true")
		add(kv+"since", bodyField, "app.>", "Kv-Since", old, "Watch-Cluster", "true")
		add(kv+"since", bodyField, "app.>", "Kv-Since", old, "Kv-Replay", "true", "Kv-Prev", "true", "Watch-Encoding", "binary")
		add(kv+"since", bodyField, "app.>", "Kv-Since", old, "Kv-History", "true", "Kv-At-Rev", now)
		add(kv+"since", bodyField, "app.*", "Kv-Timeline", "limit=2&before="+now)
		add(kv+"since", bodyField, "app.>", "Kv-Follow", "1ms", "Kv-Position", position, "Kv-Prev", "true", "Watch-Max-Bytes", "300")
	}
	for _, from := range []string{"part.1.0.." + position, "part.2.0.YXBwLmE." + position, listing.Shortened().String()} {
		add("kv.since", bodyField, "app.>", "Kv-Follow", "1ms", "Kv-Position", from)
	}
	add("kv.stale.list", bodyField, "app.>", "Kv-Min-Rev", "current", "Kv-With-TTL", "true", "Watch-Wait", "1s")
	add("GET /v1/kv", "?match", "app.*", "?stale", "")
	add("GET /v1/kv/", keyField, "app.a", "?rev", now)
	add("HEAD /v1/kv/", keyField, "app.a", "If-None-Match", `"1"`)
	add("GET /v1/history/", keyField, "app.a")
	add("GET /v1/history", "?match", "app.>", "?limit", "2", "?before", now)
	add("GET /v1/history", "?at", "2100-01-01T00:00:00Z")
	add("GET /v1/tree", "?match", "app.>", "?find", "a", "?after", "1", "?limit", "2")
	add("GET /v1/watch", "?match", "app.>", "?match", "large.a", "?initial", "", "Accept", "text/event-stream; times=true")
	add("GET /v1/watch", "?match", "app.>", "?prev", "", "Last-Event-ID", position)
	add("GET /v1/watch", "?match", "app.a", "?lastEventId", now)
	add("GET /v1/backup", "?stale", "", "?min_revision", old)
	add("GET /v1/members", "?leader", "")
	add("GET /v1/usage", "?match", "app.>")
	add("GET /v1/rights", "?match", "app.>")
	for _, path := range []string{"/v1/clock", "/v1/retention", "/v1/status", "/v1/watchers", "/readyz", "/"} {
		add("GET " + path)
	}

	const batch = `[{"op":"put","key":"w.b","base64":"eA==","ttl":"1h"},{"op":"check","key":"w.none","if_rev":0}]`
	add("kv.put", keyField, "w.lock.a", bodyField, "1", "Kv-If-Rev", "0", "Kv-TTL", "1h", "Kv-Request-Id", "id", "Watch-Alone", "true")
	add("kv.renew", keyField, "lease", "Kv-TTL", "1h", "Watch-Dry-Run", "true")
	add("kv.put", keyField, "app.2", "Kv-Type", "json", "Kv-Blank", "true", "Kv-Place", "3", "Kv-Spelling", "1", "Kv-Keep-TTL", "true")
	add("kv.delete", keyField, "app.0", "Kv-Purge", "history", "Kv-Message", "why", "Watch-Author", "who")
	add("kv.batch", keyField, "w", bodyField, batch)
	add("kv.batch", bodyField, `[{"op":"unchanged","match":"none.>","since":`+now+`},{"op":"put","key":"w.d","value":""}]`)
	add("PUT /v1/kv/", keyField, "w.e", bodyField, "1", "?ttl", "1h", "?type", "json", "?place", "file", "If-None-Match", "*", "Idempotency-Key", "key")
	add("DELETE /v1/kv/", keyField, "app.3", "?purge", "true", "?message", "why")
	add("POST /v1/batch", bodyField, batch, "Content-Type", "application/json")
	x.disruptive = []probe{
		newProbe("PUT /v1/retention", bodyField, `{"enabled":true,"versions":3,"max_bytes":1000000}`),
		newProbe("PUT /v1/backup", bodyField, string(small)),
	}
	for _, route := range kvapi.Routes {
		covers := func(p probe) bool { return p.route == route.Path }
		if !slices.ContainsFunc(x.valid, covers) {
			t.Errorf("add a valid request for %s", route.Path)
		}
	}
	return x
}

// concurrentProbes overlap the waits of requests for revisions that never come.
const concurrentProbes = 32

func (x *target) sendAll(probes []probe) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, concurrentProbes)
	for _, p := range probes {
		if x.t.Failed() {
			break
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			x.send(p)
		})
	}
	wg.Wait()
	wait.Eventually(x.t, "the node still serves", func() bool { return x.send(newProbe("GET /readyz")) == http.StatusOK })
	if lines := x.log.Lines("panic"); len(lines) > 0 {
		x.t.Fatalf("the node has logged a panic:\n%s", strings.ReplaceAll(lines[0], `\n`, "\n"))
	}
}

// send returns the error code or the status of the reply.
func (x *target) send(p probe) int {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	var key, body string
	header, query := make(map[string][]string), make(url.Values)
	for _, f := range p.fields {
		switch {
		case f.name == keyField:
			key = f.value
		case f.name == bodyField:
			body = f.value
		case f.name[0] == '?':
			query.Add(f.name[1:], f.value)
		default:
			header[f.name] = append(header[f.name], f.value)
		}
	}
	var code int
	var err error
	if p.method == "" {
		code, err = x.sendNATS(ctx, &natsgo.Msg{Subject: strings.TrimSuffix(p.route+"."+key, "."), Header: header, Data: []byte(body)})
	} else {
		code, err = x.sendHTTP(ctx, p.method, p.route+url.PathEscape(key)+"?"+query.Encode(), header, body)
	}
	if err != nil || code == http.StatusInternalServerError {
		x.t.Errorf("%v: got %d, %v", p, code, err)
	}
	return code
}

// sendNATS reads all chunks of the reply.
func (x *target) sendNATS(ctx context.Context, m *natsgo.Msg) (code int, err error) {
	if longest, ok := protocol.ParseTTL(m.Header.Get(protocol.HeaderFollow)); ok && longest <= protocol.MaxFollow {
		m.Header[protocol.HeaderFollow][0] = "1ms"
	}
	m.Reply = x.conn.NewInbox()
	replies, err := x.conn.SubscribeSync(m.Reply)
	if err != nil {
		return 0, err
	}
	defer replies.Unsubscribe()
	for err = x.conn.PublishMsg(m); err == nil; err = m.Respond(nil) {
		if m, err = replies.NextMsgWithContext(ctx); err != nil {
			break
		}
		if m.Reply == "" {
			code, _ = strconv.Atoi(m.Header.Get(micro.ErrorCodeHeader))
			return code, nil
		}
	}
	if errors.Is(err, natsgo.ErrBadSubject) || errors.Is(err, natsgo.ErrNoResponders) { // the subject is malformed
		return http.StatusBadRequest, nil
	}
	return 0, err
}

// sendHTTP reads the whole response, or the start of a watch.
func (x *target) sendHTTP(ctx context.Context, method, path string, header http.Header, body string) (status int, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, x.url+path, strings.NewReader(body))
	if err != nil {
		return 0, err
	}
	request.Header = header
	resp, err := x.web.Do(request)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream") {
		defer time.AfterFunc(20*time.Millisecond, cancel).Stop()
	}
	if _, err = io.Copy(io.Discard, resp.Body); errors.Is(err, context.Canceled) {
		err = nil
	}
	return resp.StatusCode, err
}
