package broker

import (
	"bufio"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// embeddedOptions returns the options that a node passes to nats-server.
func embeddedOptions(t *testing.T, e Embedded) *server.Options {
	t.Helper()
	public := make(map[string]string)
	for _, user := range []string{publisherUser, serviceUser, anonymousUser} {
		key, err := nkeys.CreateUser()
		if err == nil {
			public[user], err = key.PublicKey()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	subjects := protocol.Subjects{Watch: protocol.DefaultWatchRoot, KV: protocol.DefaultKVRoot}
	o, err := ServerOptions(&Options{ID: "n1", Subjects: subjects, Embedded: e, Logger: slog.New(slog.DiscardHandler)}, public)
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// TestIdleClientIsPinged: a quiet connection carries a ping every 30 s. A client that is suspended
// just before a ping keeps its connection for six minutes.
func TestIdleClientIsPinged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := embeddedOptions(t, Embedded{MaxClients: 1})
		o.DontListen = true // a socket would stop the fake clock
		s, err := server.NewServer(o)
		if err != nil {
			t.Fatal(err)
		}
		s.Start()
		defer time.Sleep(time.Minute) // for the server's goroutines to end
		defer s.Shutdown()
		conn, err := s.InProcessConn()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		go io.WriteString(conn, "CONNECT {\"verbose\":false}\r\nSUB watch.quiet 1\r\n")

		const replies = 3
		connected := time.Now()
		var pings []time.Time
		for lines := bufio.NewScanner(conn); lines.Scan(); {
			if lines.Text() != "PING" {
				continue
			}
			if pings = append(pings, time.Now()); len(pings) <= replies {
				io.WriteString(conn, "PONG\r\n")
			}
		}
		if len(pings) <= replies {
			t.Fatalf("the connection was closed after %d pings", len(pings))
		}
		if first := pings[0].Sub(connected); first < 30*time.Second { // it would reset the connection of a short job with unread writes
			t.Errorf("the first ping came after %v; want at least 30s", first)
		}
		for i, ping := range pings[1:] {
			if silence := ping.Sub(pings[i]); silence != 30*time.Second {
				t.Errorf("the connection was silent for %v; want 30s", silence)
			}
		}
		if kept := time.Since(pings[replies]); kept != 6*time.Minute {
			t.Errorf("the connection was closed %v after the first unanswered ping; want 6m", kept)
		}
	})
}

// TestRoutesKeepTheirOwnPings: routes would otherwise inherit the clients' settings, and detect a
// failure much later.
func TestRoutesKeepTheirOwnPings(t *testing.T) {
	t.Parallel()
	o := embeddedOptions(t, Embedded{Routes: "127.0.0.1:0", Secrets: func() ([]string, error) { return nil, nil }})
	if c := o.Cluster; c.PingInterval != routePing || c.MaxPingsOut != 2 {
		t.Errorf("routes allow %d unanswered pings, %v apart; want 2, %v apart", c.MaxPingsOut, c.PingInterval, routePing)
	}
}
