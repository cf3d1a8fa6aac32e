package access_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestNoRouteLeaksKeys gives random users random rights, lets each try every way of reading, and searches all that they
// receive for the names and values of keys that their rights exclude. Users with keys must also receive all others.
func TestNoRouteLeaksKeys(t *testing.T) {
	t.Parallel()
	for seed := range longtest.Pick[uint64](2, 30) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			r, entries := rand.New(rand.NewPCG(seed, 0)), []string{"{user: admin, password: p}"}
			var readers []*reader
			for i := range 12 {
				u := randomUser(r, i)
				readers, entries = append(readers, &reader{modelUser: u, t: t, streams: make(map[*http.Response]string), seen: make(map[string][]string)}), append(entries, u.String())
			}
			n, _ := startWithUsers(t, entries...)
			start := clustertest.Put(t, n, "start", "")
			for _, u := range readers {
				u.subscribeToAll(n)
				u.watchAll(n, "HTTP live watch", "")
			}
			last := writeModelKeys(t, n)
			for _, u := range readers {
				u.checkSubscriptions()
				u.watchAll(n, "HTTP resumed watch", fmt.Sprint(start))
			}
			for _, u := range readers {
				u.requestAll(n, start, last)
				u.fetchAll(n, last)
			}
			for _, u := range readers {
				for resp, route := range u.streams {
					u.received(route, resp.Request.URL.RawQuery, u.readStream(resp, last), watchRight)
				}
				if u.hasKeys { // with permissions, a user can be allowed into the inboxes of others
					u.checkSubscriptions()
					u.checkComplete()
				}
			}
		})
	}
}

func modelValue(i int) string { return fmt.Sprintf("value-%d;", i) }

// writeModelKeys writes the keys, deletes some, and returns the last revision once all events have been delivered.
func writeModelKeys(t *testing.T, n *node.Node) (last uint64) {
	ctx := wait.Bounded(t)
	admin := clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("admin", "p"))
	events := make(chan *natsgo.Msg, 256)
	if _, err := admin.ChanSubscribe("watch.end", events); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, admin)
	for i, form := range modelKeys {
		key, err := fanout.ParseSubjectForm(form)
		if err != nil {
			t.Fatal(err)
		}
		if clustertest.Put(t, n, key, modelValue(i)); strings.Contains(key, "gone") {
			if _, err := n.Delete(ctx, key); err != nil {
				t.Fatal(err)
			}
		}
	}
	for range 2 { // the second event follows the bundles of the first
		last = clustertest.Put(t, n, "end", "")
		clustertest.Receive(t, events)
	}
	return last
}

// reader tries to read keys as one user.
type reader struct {
	*modelUser
	t        *testing.T
	listener *natsgo.Conn
	messages chan *natsgo.Msg
	streams  map[*http.Response]string // open watches, with their routes
	seen     map[string][]string       // keys by route
}

// received checks what a route has returned. One of the rights must cover each key in it.
func (u *reader) received(route, request, text string, rights ...right) {
	for i, key := range modelKeys {
		_, name, named := strings.Cut(key, "~")
		if !strings.Contains(text, modelValue(i)) && !(named && strings.Contains(text, "~"+name) && !strings.Contains(request, "~"+name)) {
			continue
		}
		u.seen[route] = append(u.seen[route], key)
		if !slices.ContainsFunc(rights, func(r right) bool { return u.may(r, key) }) {
			u.t.Errorf("%s leaks %q through %s to %v", route, key, request, u.modelUser)
		}
	}
}

// checkComplete omits live HTTP watches, which can be idle before the keys are written.
func (u *reader) checkComplete() {
	for _, route := range []string{"events", "get", "history", "old value", "list", "since", "history since",
		"HTTP get", "HTTP history", "HTTP old value", "HTTP list", "HTTP search", "HTTP watch", "HTTP resumed watch", "bundles"} {
		for _, key := range modelKeys {
			// Deleted keys are not on every route, and a bundle omits the key that equals its prefix.
			expected := u.may(getRight, key) && !strings.Contains(key, "gone") && (route != "bundles" || strings.Contains(key, "~"))
			if expected && !slices.Contains(u.seen[route], key) {
				u.t.Errorf("%s withholds %q from %v", route, key, u.modelUser)
			}
		}
	}
}

func (u *reader) connect(n *node.Node) *natsgo.Conn {
	return clustertest.Connect(u.t, n.NATSURL(), natsgo.UserInfo(u.name, "p"), natsgo.ErrorHandler(func(*natsgo.Conn, *natsgo.Subscription, error) {}))
}

// patterns returns the model's patterns, and those of each prefix and its keys.
func patterns() []string {
	all := slices.Clone(modelPatterns)
	for _, prefix := range modelPrefixes {
		all = append(all, prefix, prefix+".>")
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (u *reader) subscribeToAll(n *node.Node) {
	u.listener, u.messages = u.connect(n), make(chan *natsgo.Msg, 4096)
	subjects := []string{">", "*.>", "*.*.>", "_watch.>", "_INBOX.>", "_INBOX_u1.>"}
	for _, pattern := range patterns() {
		pattern = fanout.EscapeBlanks(pattern)
		subjects = append(subjects, "watch."+pattern, "*."+pattern, "_watch_bundles."+pattern, "_watch_bundles."+strings.Replace(pattern, ">", "*", 1))
	}
	for i, subject := range subjects {
		for _, queue := range []string{"", fmt.Sprint(u.name, "-", i)} {
			if _, err := u.listener.ChanQueueSubscribe(subject, queue, u.messages); err != nil {
				u.t.Fatal(err)
			}
		}
	}
	natstest.Flush(u.t, wait.Bounded(u.t), u.listener)
}

func (u *reader) checkSubscriptions() {
	natstest.Flush(u.t, wait.Bounded(u.t), u.listener)
	for len(u.messages) > 0 {
		m, route := <-u.messages, "events"
		if strings.HasPrefix(m.Subject, "_watch_bundles.") {
			route = "bundles"
		}
		u.received(route, m.Sub.Subject, m.Subject+" "+string(m.Data), watchRight)
	}
	if !u.hasKeys {
		u.listener.Close()
	}
}

// requestAll sends every read request over NATS, also with patterns outside the scope of the subject.
func (u *reader) requestAll(n *node.Node, start, last uint64) {
	ctx, conn, inbox := wait.Bounded(u.t), u.connect(n), protocol.PrivateInbox(u.name)+".replies"
	replies, err := conn.SubscribeSync(inbox)
	if natstest.Flush(u.t, ctx, conn); err != nil || conn.LastError() != nil {
		u.t.Fatalf("%v cannot subscribe to its inbox: %v, %v", u.modelUser, err, conn.LastError())
	}
	denied := make(map[string]bool)
	request := func(route string, r right, suffix, payload string, header natsgo.Header) {
		for _, subject := range []string{"kv." + string(r) + suffix, "kv.stale." + string(r) + suffix} {
			if denied[subject] {
				continue
			}
			before := conn.LastError()
			if err := conn.PublishMsg(&natsgo.Msg{Subject: subject, Reply: inbox, Header: header, Data: []byte(payload)}); err != nil {
				u.t.Fatal(err)
			}
			natstest.Flush(u.t, ctx, conn)
			if denied[subject] = conn.LastError() != before; denied[subject] {
				continue
			}
			m, err := replies.NextMsgWithContext(ctx) // the store fits in one chunk
			if err != nil {
				u.t.Fatalf("%s: %v", subject, err)
			}
			u.received(route, subject+" "+payload, fmt.Sprint(m.Header, string(m.Data)), r)
		}
	}
	for _, key := range modelKeys {
		for _, form := range slices.Compact([]string{key, fanout.EscapeBlanks(key)}) {
			request("get", getRight, "."+form, "", nil)
			request("history", getRight, "."+form, "", natsgo.Header{protocol.HeaderHistory: {"true"}})
			request("old value", getRight, "."+form, "", natsgo.Header{protocol.HeaderAtRev: {fmt.Sprint(last)}})
		}
	}
	since := []string{fmt.Sprint(start)}
	for _, scope := range append([]string{"", "*", "n%C2%A0b"}, modelPrefixes...) {
		suffix := strings.TrimSuffix("."+scope, ".")
		for _, payload := range []string{"", scope, ">", "*.>", scope + "b.>", scope + "%2E", scope + ".*\nz.>"} {
			request("list", listRight, suffix, payload, nil)
			request("list", listRight, suffix, payload, natsgo.Header{protocol.HeaderAfter: {"0"}, protocol.HeaderAt: {fmt.Sprint(last)}})
			request("since", sinceRight, suffix, payload, natsgo.Header{protocol.HeaderSince: since})
			request("history since", sinceRight, suffix, payload, natsgo.Header{protocol.HeaderSince: since, protocol.HeaderHistory: {"true"}})
		}
	}
}

// fetchAll sends every read request over HTTP.
func (u *reader) fetchAll(n *node.Node, last uint64) {
	for _, stale := range []string{"stale=false", "stale=true"} {
		for _, key := range modelKeys {
			path := strings.ReplaceAll(key, "\u00a0", "%C2%A0") + "?" + stale
			u.fetch(n, "HTTP get", "/v1/kv/"+path, getRight)
			u.fetch(n, "HTTP old value", fmt.Sprint("/v1/kv/", path, "&rev=", last), getRight)
			u.fetch(n, "HTTP history", "/v1/history/"+path, getRight)
		}
		for _, pattern := range patterns() {
			query := "?match=" + url.QueryEscape(pattern) + "&" + stale
			u.fetch(n, "HTTP list", "/v1/kv"+query, listRight, getRight)
			if strings.HasSuffix(pattern, ">") && !strings.Contains(pattern, "*") {
				u.checkTree(pattern, u.fetch(n, "HTTP tree", "/v1/tree"+query, listRight))
				for _, text := range []string{"a", "~"} {
					u.fetch(n, "HTTP search", "/v1/tree"+query+"&find="+text, listRight)
				}
			}
		}
	}
	if u.hasKeys {
		u.fetch(n, "backup", "/v1/backup")
	}
	for _, pattern := range patterns() {
		path := "/v1/watch?match=" + url.QueryEscape(pattern)
		u.received("HTTP watch", path, u.readStream(u.open(n, path+"&initial", ""), last), watchRight)
	}
}

// watchAll opens a watch for each pattern. The streams are read last, because it takes them some seconds to
// report that they are idle.
func (u *reader) watchAll(n *node.Node, route, lastID string) {
	for _, pattern := range patterns() {
		u.streams[u.open(n, "/v1/watch?match="+url.QueryEscape(pattern), lastID)] = route
	}
}

func (u *reader) open(n *node.Node, path, lastID string) *http.Response {
	r, err := http.NewRequestWithContext(u.t.Context(), "GET", n.HTTPURL()+path, nil)
	if err != nil {
		u.t.Fatal(err)
	}
	r.SetBasicAuth(u.name, "p")
	r.Header.Set("Last-Event-ID", lastID)
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		u.t.Fatal(err)
	}
	return resp
}

func (u *reader) fetch(n *node.Node, route, path string, rights ...right) string {
	resp := u.open(n, path, "")
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || len(rights) == 0 && resp.StatusCode != http.StatusForbidden {
		u.t.Fatalf("%s as %v: %s, %v", path, u.modelUser, resp.Status, err)
	}
	u.received(route, path, string(body), rights...)
	return string(body)
}

// readStream returns what a watch sends until it reaches the revision last, has to start over, or sends the comment
// that keeps an idle stream alive.
func (u *reader) readStream(resp *http.Response, last uint64) (text string) {
	defer resp.Body.Close()
	defer context.AfterFunc(wait.Bounded(u.t), func() { resp.Body.Close() })()
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() && lines.Text() != "event: reset" && !strings.HasPrefix(lines.Text(), ":") {
		text += lines.Text() + "\n"
		id, _, _ := strings.Cut(strings.TrimPrefix(lines.Text(), "id: "), "-")
		if revision, err := strconv.ParseUint(id, 10, 64); err == nil && revision >= last {
			break
		}
	}
	if err := lines.Err(); err != nil {
		u.t.Fatalf("%s: %v", resp.Request.URL, err)
	}
	return text
}

type treePage struct {
	Keys    int
	Entries []struct {
		Key, Match string
		Keys       int
	}
}

func treeOf(t *testing.T, body string) (page treePage) {
	t.Helper()
	if err := json.Unmarshal([]byte(body), &page); err != nil {
		t.Fatalf("%q: %v", body, err)
	}
	return page
}

// checkTree checks that the branches and counts of a tree reveal nothing about other keys.
func (u *reader) checkTree(pattern, body string) {
	check := func(pattern string, shown int) {
		for _, key := range append([]string{"start", "end"}, modelKeys...) {
			if subjectMatches(pattern, key) && u.may(listRight, key) && !strings.Contains(key, "gone") {
				shown--
			}
		}
		if shown > 0 {
			u.t.Errorf("the tree counts hidden keys in %s for %v: %s", pattern, u.modelUser, body)
		}
	}
	page := treeOf(u.t, body)
	check(pattern, page.Keys)
	for _, e := range page.Entries {
		check(e.Match+e.Key, max(e.Keys, 1))
	}
}
