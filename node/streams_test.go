package node

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestThousandsOfStreams: a node has thousands of watches over HTTP. An idle one takes little memory,
// each receives changes at once, and other requests are still served.
func TestThousandsOfStreams(t *testing.T) { // not parallel, because it measures memory
	c := inMemoryAlone(t)
	c.HTTP = "127.0.0.1:0"
	n := lead(t, c)
	streams := min(2000, n.config.shares.streams())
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
		if err := conn.SetReadDeadline(time.Now().Add(patience)); err != nil {
			t.Fatal(err)
		}
		var said []byte
		for b := make([]byte, 1024); !strings.Contains(string(said), text); {
			k, err := conn.Read(b)
			if said = append(said, b[:k]...); err != nil {
				t.Fatalf("%v, after %q; want %q", err, said, text)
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
	if each := (inUse() - before) / streams; each > 48<<10 {
		t.Errorf("an idle watch takes %d bytes", each)
	}
	for i := range 3 {
		value := fmt.Sprint("value-", i)
		if got := askKeys(t, "PUT", n.HTTPURL()+"/v1/kv/a.b", value); got.code != http.StatusOK {
			t.Fatalf("a put beside them: %+v", got)
		}
		for _, conn := range conns {
			until(conn, value)
		}
	}
}

// TestWatchOverHTTPGoesOnElsewhere: a client loses its watch because its node restarts or the leader
// fails. It continues at any node with its last event id, and misses nothing.
func TestWatchOverHTTPGoesOnElsewhere(t *testing.T) {
	t.Parallel()
	t.Run("restart", func(t *testing.T) {
		t.Parallel()
		c := serving(t)
		c.HTTP = freeport.Address(t)
		n := lead(t, c)
		s := watchHTTP(t, n.HTTPURL()+"/v1/watch?match=a", "")
		put(t, n, "a", "1")
		s.wants("put a 1")
		s.stop()
		put(t, n, "a", "2")
		stop(t, n)
		n = lead(t, c)
		put(t, n, "a", "3")
		s = watchHTTP(t, n.HTTPURL()+"/v1/watch?match=a", s.id)
		s.wants("put a 2", "put a 3")
	})
	t.Run("fail-over", func(t *testing.T) {
		t.Parallel()
		nodes := clusterOf(t, 3, withHTTP)
		leader, others := split(t, nodes)
		s := watchHTTP(t, leader.HTTPURL()+"/v1/watch?match=a", "")
		put(t, leader, "a", "1")
		s.wants("put a 1")
		put(t, leader, "a", "2")
		stop(t, leader)
		s.stop()
		for i, n := range others {
			value := fmt.Sprint(3 + i)
			if got := askKeys(t, "PUT", n.HTTPURL()+"/v1/kv/a", value); got.code != http.StatusOK {
				t.Fatalf("a put at %s: %+v", n.ID(), got)
			}
		}
		for _, n := range others {
			watchHTTP(t, n.HTTPURL()+"/v1/watch?match=a", s.id).wants("put a 2", "put a 3", "put a 4")
		}
	})
	t.Run("another cluster", func(t *testing.T) {
		t.Parallel()
		old, n := lead(t, serving(t)), lead(t, serving(t))
		s := watchHTTP(t, old.HTTPURL()+"/v1/watch?match=a", "")
		for i := range 20 {
			put(t, old, "a", fmt.Sprint(i))
			s.wants(fmt.Sprint("put a ", i))
		}
		put(t, n, "a", "other")
		s = watchHTTP(t, n.HTTPURL()+"/v1/watch?match=a&initial", s.id)
		s.wants("reset", "put a other", "synced")
		put(t, n, "a", "new")
		s.wants("put a new")
	})
}

// TestSlowHeaders: a connection is closed if the client does not send the headers of its request.
func TestSlowHeaders(t *testing.T) {
	t.Parallel()
	n := lead(t, serving(t))
	conn, err := net.Dial("tcp", strings.TrimPrefix(n.HTTPURL(), "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(conn, "GET /v1/kv/k HTTP/1.1\r\nHost: local"); err != nil {
		t.Fatal(err)
	}
	if said, err := io.ReadAll(bufio.NewReader(conn)); err != nil {
		t.Errorf("the connection stays: %v, after %q", err, said)
	}
}

// TestWatchOverHTTPOfARemovedNode: a removed node ends its watches, so that the clients use another
// node, and refuses new ones.
func TestWatchOverHTTPOfARemovedNode(t *testing.T) {
	t.Parallel()
	leader, others := split(t, clusterOf(t, 3, withHTTP))
	gone := others[0]
	s := watchHTTP(t, gone.HTTPURL()+"/v1/watch?match=a", "")
	put(t, leader, "a", "1")
	s.wants("put a 1")
	if err := leader.Remove(bounded(t), gone.ID()); err != nil {
		t.Fatal(err)
	}
	for {
		e, err, ok := s.next()
		if err != nil {
			t.Fatalf("the watch does not end: %v", err)
		}
		if !ok {
			break
		}
		if e.Type != "" || e.Data != "" {
			t.Errorf("it says %+v", e)
		}
	}
	if got := askKeys(t, "GET", gone.HTTPURL()+"/v1/watch?match=a", ""); got.code != http.StatusServiceUnavailable || !strings.Contains(got.body, "removed") {
		t.Errorf("another watch: %+v", got)
	}
}
