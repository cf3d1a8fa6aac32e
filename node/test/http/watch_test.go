package http_test

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestWatchOverHTTP: a watch returns the current values and then changes. After a disconnect it
// resumes from the last ID, never in the middle of a batch.
func TestWatchOverHTTP(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	clustertest.Put(t, n, "a.1", "old")
	url := n.HTTPURL() + "/v1/watch?match=a.>"
	s := clustertest.WatchHTTP(t, url+"&initial", "")
	s.Wants("put a.1 old", "synced")
	clustertest.Put(t, n, "b", "of nobody")
	clustertest.Put(t, n, "a.1", "new")
	s.Wants("put a.1 new")
	batch := func(keys ...string) {
		var ops []node.Op
		for _, key := range keys {
			ops = append(ops, node.OpPut(key, []byte("x")))
		}
		if _, err := n.Batch(wait.Bounded(t), ops); err != nil {
			t.Fatal(err)
		}
	}
	at := s.ID
	batch("a.2", "a.3", "c")
	s.Wants("put a.2 x", "put a.3 x")
	if s.ID != at {
		t.Errorf("the event ID within a batch is %s; a client that reconnects with it would miss the rest", s.ID)
	}
	s.Stop()
	if _, err := n.Delete(wait.Bounded(t), "a.2"); err != nil {
		t.Fatal(err)
	}
	s = clustertest.WatchHTTP(t, url+"&initial", s.ID)
	s.Wants("put a.2 x", "put a.3 x", "delete a.2")
	clustertest.Put(t, n, "a.4", "y")
	s.Wants("put a.4 y")

	// A restore replaces the state, so a watch with initial values starts over.
	var backup bytes.Buffer
	if _, err := n.Backup(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, n, "a.4", "z")
	s.Wants("put a.4 z")
	if _, err := n.Restore(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	s.Wants("reset", "put a.1 new", "put a.3 x", "put a.4 y", "synced")

	for query, want := range map[string]string{
		"": "match is missing", "?match=a&ini": "unknown parameter", "?match=a.>&initail": "unknown parameter", "?match=a>": "bad pattern", "?match=a&initial=maybe": "initial is",
	} {
		if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/watch"+query, ""); got.Code != http.StatusBadRequest || !strings.Contains(got.Body, want) {
			t.Errorf("%s: %+v, want %s", query, got, want)
		}
	}
}

// TestWatchOverHTTPEnds: with every version of HTTP, a watch delivers changes, and ends when its
// client leaves. A node that closes ends its streams without waiting for their clients.
func TestWatchOverHTTPEnds(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ tls, http2 bool }{"HTTP/1.1": {}, "HTTP/1.1 with TLS": {tls: true}, "HTTP/2": {true, true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.SingleWithHTTP(t)
			if c.tls {
				files := clustertest.NewAuthority(t).Issue()
				config.HTTPTLS = node.HTTPTLS{Cert: files.Cert, Key: files.Key}
			}
			n := clustertest.StartReady(t, config)
			client := &http.Client{Timeout: wait.Timeout, Transport: &http.Transport{ForceAttemptHTTP2: c.http2, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
			defer client.CloseIdleConnections()
			others := n.Status().Events.Watchers
			var bodies [2]io.ReadCloser
			for i := range bodies {
				resp, err := client.Get(n.HTTPURL() + "/v1/watch?match=a")
				if err != nil {
					t.Fatal(err)
				}
				defer resp.Body.Close()
				if resp.Close == c.http2 { // a proxy would otherwise send its next request on the closed connection
					t.Errorf("the response announces the end of its connection: %v, want %v", resp.Close, !c.http2)
				}
				bodies[i] = resp.Body
			}
			bodies[0].Close()
			wait.Eventually(t, "one watcher remains", func() bool { return n.Status().Events.Watchers == others+1 })

			value := strings.Repeat("x", 50_000)
			if _, err := n.Put(t.Context(), "a", []byte(value)); err != nil {
				t.Fatal(err)
			}
			events := bufio.NewReader(bodies[1])
			for line, err := "", error(nil); !strings.Contains(line, value); line, err = events.ReadString('\n') {
				if err != nil {
					t.Fatalf("the change did not arrive: %v", err)
				}
			}
			go n.Close()
			if _, err := io.ReadAll(events); err != nil {
				t.Errorf("the stream was interrupted: %v", err)
			}
		})
	}
}

// TestHTTPWatchFromUnknownRevision: a client resumes from a revision that the cluster does not
// have, for example because its data was lost. It receives the current values, not just the changes
// after that revision.
func TestHTTPWatchFromUnknownRevision(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "a", "1")
	for _, n := range []*node.Node{leader, others[0]} {
		clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a&initial", "999999").Wants("reset", "put a 1")
	}
}

// TestHTTPWatchFromCompactedRevision: a client reconnects with an ID that is older than the node's
// history. It receives a reset and the current values.
func TestHTTPWatchFromCompactedRevision(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.Ring = fanout.RingOptions{Slots: 16}
	n := clustertest.StartReady(t, c)
	s := clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a&initial", "")
	s.Wants("synced")
	s.Stop()
	for i := range 100 {
		clustertest.Put(t, n, "a", fmt.Sprint(i))
	}
	s = clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a&initial", s.ID)
	s.Wants("reset", "put a 99", "synced")
}

// TestQuietHTTPWatchResumes: other keys, or a restart, have moved the ring past the position of a
// watch that has missed nothing. A missed value that was purged causes a reset, as does a restore.
func TestQuietHTTPWatchResumes(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	clustertest.NoHistory(&c)
	c.Ring = fanout.RingOptions{Slots: 16}
	n := clustertest.StartReady(t, c)
	id := fmt.Sprint(clustertest.Put(t, n, "a.seen", "1"))
	resume := func(match string, want ...string) {
		t.Helper()
		clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match="+match, id).Wants(want...)
	}
	for range 20 {
		clustertest.Put(t, n, "other", "")
	}
	clustertest.Put(t, n, "a.secret", "2")
	if _, err := clustertest.NewClient(t, n.NATSURL()).Delete(wait.Bounded(t), "a.secret", nats.Purge()); err != nil {
		t.Fatal(err)
	}
	resume("a.>", "reset")

	clustertest.TakeSnapshot(t, n)
	clustertest.Stop(t, n)
	n = clustertest.Restart(t, n)
	clustertest.WaitReady(t, n)
	clustertest.Put(t, n, "a.seen", "3")
	resume("a.seen", "put a.seen 3")
	resume("a.>", "reset")

	backup, _ := clustertest.BackupOf(t, n)
	clustertest.RestoreInto(t, n, backup)
	resume("never.written", "reset")
}

// TestEventIDInTheURL: EventSource polyfills reconnect with a parameter. A browser keeps the URL,
// so its header must win.
func TestEventIDInTheURL(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	url := fmt.Sprint(n.HTTPURL(), "/v1/watch?match=a&lastEventId=", clustertest.Put(t, n, "a", "1"))
	second := clustertest.Put(t, n, "a", "2")
	clustertest.Put(t, n, "a", "3")
	clustertest.WatchHTTP(t, url, "").Wants("put a 2")
	clustertest.WatchHTTP(t, url, fmt.Sprint(second)).Wants("put a 3")
}

// TestThousandsOfStreams: a node serves thousands of HTTP watches. An idle one uses little memory,
// each receives changes immediately, and other requests are still served.
func TestThousandsOfStreams(t *testing.T) { // not parallel, because it measures memory
	c := clustertest.SingleInMemory(t)
	c.HTTP = "127.0.0.1:0"
	n := clustertest.StartReady(t, c)
	streams := min(2000, clustertest.Inside(n).MaxHTTPWatches)
	inUse := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc + m.StackInuse)
	}
	before := inUse()
	conns := make([]net.Conn, streams)
	until := func(conn net.Conn, text string) {
		t.Helper()
		if err := conn.SetReadDeadline(time.Now().Add(wait.Timeout)); err != nil {
			t.Fatal(err)
		}
		var said []byte
		for b := make([]byte, 1024); !strings.Contains(string(said), text); {
			k, err := conn.Read(b)
			said = append(said, b[:k]...)
			if err != nil {
				t.Fatalf("reading the stream failed with %v after %q; want %q", err, said, text)
			}
		}
	}
	for i := range conns {
		var err error
		if conns[i], err = net.Dial("tcp", strings.TrimPrefix(n.HTTPURL(), "http://")); err != nil {
			t.Fatal(err)
		}
		defer conns[i].Close()
		if _, err := io.WriteString(conns[i], "GET /v1/watch?match=a.> HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		until(conns[i], "id: ")
	}
	if each := (inUse() - before) / streams; each > 16<<10 {
		t.Errorf("an idle watch takes %d bytes, want at most 16 KiB", each)
	}
	for i := range 3 {
		value := fmt.Sprint("value-", i)
		if got := clustertest.Do(t, "PUT", n.HTTPURL()+"/v1/kv/a.b", value); got.Code != http.StatusOK {
			t.Fatalf("put while the watches are open = %+v, want 200", got)
		}
		for _, conn := range conns {
			until(conn, value)
		}
	}
}

// TestHTTPWatchResumesOnAnyNode: a client loses its watch because its node restarts or the leader
// fails. It resumes on any node with its last event ID, and misses nothing.
func TestHTTPWatchResumesOnAnyNode(t *testing.T) {
	t.Parallel()
	t.Run("restart", func(t *testing.T) {
		t.Parallel()
		c := clustertest.SingleWithHTTP(t)
		c.HTTP = freeport.Address(t)
		n := clustertest.StartReady(t, c)
		s := clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a", "")
		clustertest.Put(t, n, "a", "1")
		s.Wants("put a 1")
		s.Stop()
		clustertest.Put(t, n, "a", "2")
		clustertest.Stop(t, n)
		n = clustertest.StartReady(t, c)
		clustertest.Put(t, n, "a", "3")
		s = clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a", s.ID)
		s.Wants("put a 2", "put a 3")
	})
	t.Run("fail-over", func(t *testing.T) {
		t.Parallel()
		nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP)
		leader, others := clustertest.Split(t, nodes)
		s := clustertest.WatchHTTP(t, leader.HTTPURL()+"/v1/watch?match=a", "")
		clustertest.Put(t, leader, "a", "1")
		s.Wants("put a 1")
		clustertest.Put(t, leader, "a", "2")
		clustertest.Stop(t, leader)
		s.Stop()
		for i, n := range others {
			value := fmt.Sprint(3 + i)
			if got := clustertest.Do(t, "PUT", n.HTTPURL()+"/v1/kv/a", value); got.Code != http.StatusOK {
				t.Fatalf("put at %s = %+v, want 200", n.ID(), got)
			}
		}
		for _, n := range others {
			clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a", s.ID).Wants("put a 2", "put a 3", "put a 4")
		}
	})
	t.Run("another cluster", func(t *testing.T) {
		t.Parallel()
		old, n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t)), clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
		s := clustertest.WatchHTTP(t, old.HTTPURL()+"/v1/watch?match=a", "")
		for i := range 20 {
			clustertest.Put(t, old, "a", fmt.Sprint(i))
			s.Wants(fmt.Sprint("put a ", i))
		}
		clustertest.Put(t, n, "a", "other")
		s = clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=a&initial", s.ID)
		s.Wants("reset", "put a other", "synced")
		clustertest.Put(t, n, "a", "new")
		s.Wants("put a new")
	})
}

// TestRemovedNodeEndsHTTPWatches: a removed node ends its watches, so that the clients move to
// another node, and rejects new ones.
func TestRemovedNodeEndsHTTPWatches(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	gone := others[0]
	s := clustertest.WatchHTTP(t, gone.HTTPURL()+"/v1/watch?match=a", "")
	clustertest.Put(t, leader, "a", "1")
	s.Wants("put a 1")
	if err := leader.Remove(wait.Bounded(t), gone.ID()); err != nil {
		t.Fatal(err)
	}
	for {
		e, err, ok := s.Next()
		if err != nil {
			t.Fatalf("the watch did not end: %v", err)
		}
		if !ok {
			break
		}
		if e.Type != "" || e.Data != "" {
			t.Errorf("the stream sent %+v, want no event", e)
		}
	}
	if got := clustertest.Do(t, "GET", gone.HTTPURL()+"/v1/watch?match=a", ""); got.Code != http.StatusServiceUnavailable || !strings.Contains(got.Body, "removed") {
		t.Errorf("a new watch on the removed node = %+v, want 503", got)
	}
}

// TestEventSourceReconnects: if a node cannot accept a browser's watch, it sends an empty stream,
// after which EventSource reconnects. Other clients get 503.
func TestEventSourceReconnects(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.Watchers = fanout.RegistryOptions{MaxWatchers: 1}
	n := clustertest.StartReady(t, config)
	w, err := n.Watch(wait.Bounded(t), "k")
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	url := n.HTTPURL() + "/v1/watch?match=k"
	if got := clustertest.Do(t, "GET", url, ""); got.Code != http.StatusServiceUnavailable {
		t.Errorf("response to a plain client = %+v, want 503", got)
	}
	got := clustertest.Do(t, "GET", url, "", "Accept", "text/event-stream")
	if got.Code != http.StatusOK || got.Head.Get("Content-Type") != "text/event-stream; charset=utf-8" || !strings.HasPrefix(got.Body, ": ") || !strings.Contains(got.Body, "too many watchers") {
		t.Errorf("response to an EventSource = %+v, want 200 with the reason in a comment", got)
	}
	if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/watch", "", "Accept", "text/event-stream"); got.Code != http.StatusBadRequest {
		t.Errorf("response to an invalid request = %+v, want 400", got)
	}
}

// TestWatchBeforeFirstWriteResumes: the first ID of a watch on a new cluster resumes without a
// reset. The revision 0 still asks for one, which the Python and JavaScript clients rely on.
func TestWatchBeforeFirstWriteResumes(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	ids := make(map[string]string)
	for _, url := range []string{"/v1/watch?match=a.>", "/v1/watch?match=a.>&initial"} {
		s := clustertest.WatchHTTP(t, n.HTTPURL()+url, "")
		e, err, ok := s.Next()
		if !ok || e.LastEventID == "" {
			t.Fatalf("%s starts with %+v, %v; want an ID", url, e, err)
		}
		s.Stop()
		ids[url] = e.LastEventID
	}
	clustertest.Put(t, n, "a.1", "x")
	for url, id := range ids {
		clustertest.WatchHTTP(t, n.HTTPURL()+url, id).Wants("put a.1 x")
		clustertest.WatchHTTP(t, n.HTTPURL()+url, "0"+id[strings.Index(id, "-"):]).Wants("reset")
	}
}
