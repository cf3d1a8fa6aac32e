package broker_test

import (
	"net/http"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestWebsocket: clients can connect with ws://, under the same restrictions as over NATS. Origins
// that are not allowed cannot.
func TestWebsocket(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, user string }{
		{"with users", "app:secret@"},
		{"for the pages of one site", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			address := freeport.Address(t)
			text := clustertest.OneUser + `websocket { listen: "` + address + `" }`
			if c.user == "" {
				text = `websocket { listen: "` + address + `", allowed_origins: ["http://good.example.com"] }`
			}
			config := clustertest.Single(t)
			config.NATSConfig = clustertest.NATSConfigFile(t, text)
			n := clustertest.StartReady(t, config)
			conn, err := natsgo.Connect("ws://"+c.user+address, nats.ClientConn()...)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			events, err := conn.SubscribeSync("watch.k")
			if err == nil {
				err = conn.Flush()
			}
			if err != nil {
				t.Fatal(err)
			}
			clustertest.Put(t, n, "k", "v")
			if m, err := events.NextMsg(wait.Timeout); err != nil || string(m.Data) != "v" {
				t.Errorf("received %v, %v; want the value v", m, err)
			}
			if err := conn.Publish("watch.k", []byte("forged")); err != nil {
				t.Fatal(err)
			}
			wait.Eventually(t, "the forged event is rejected", func() bool { return conn.LastError() != nil })

			if c.user != "" {
				if conn, err := natsgo.Connect("ws://" + address); err == nil {
					conn.Close()
					t.Error("a client without credentials is accepted")
				}
				return
			}
			for origin, status := range map[string]int{"http://good.example.com": http.StatusSwitchingProtocols, "http://evil.example.com": http.StatusForbidden} {
				r, err := http.NewRequestWithContext(wait.Bounded(t), http.MethodGet, "http://"+address, nil)
				if err != nil {
					t.Fatal(err)
				}
				r.Header = http.Header{"Origin": {origin}, "Connection": {"Upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Version": {"13"}, "Sec-Websocket-Key": {"AAAAAAAAAAAAAAAAAAAAAA=="}}
				resp, err := http.DefaultTransport.RoundTrip(r)
				if err != nil {
					t.Fatal(err)
				}
				resp.Body.Close()
				if resp.StatusCode != status {
					t.Errorf("a request from the origin %s got the wrong status %s", origin, resp.Status)
				}
			}
		})
	}
}
