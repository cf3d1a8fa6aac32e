package broker

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// TestAddingARouteLeavesClientsAlone: with and without a config file, the reload disconnects no client, and delivers no denied
// message. An address that the server dials already causes no further reload.
func TestAddingARouteLeavesClientsAlone(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ file, denied string }{
		"no config file": {"", "kv.put.k"},
		"users":          {`authorization { users = [{user: app, password: app, permissions: {subscribe: {deny: "secret"}}}] }`, "secret"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := Options{ID: "n1", Subjects: nats.Subjects{Watch: "watch", KV: "kv"}, Logger: wait.Logger(t), Failed: func(err error) { t.Error(err) }}
			o.Embedded = Embedded{
				Listen: "127.0.0.1:0", Routes: "127.0.0.1:0", MaxPayload: 1 << 20, MaxClients: 10, ClientWrite: wait.Timeout,
				Secrets: func() ([]string, error) { return []string{"secret"}, nil },
			}
			options := []natsgo.Option{natsgo.NoReconnect(), natsgo.Timeout(wait.Timeout)}
			if c.file != "" {
				path := filepath.Join(t.TempDir(), "users.conf")
				err := os.WriteFile(path, []byte(c.file), 0o600)
				if err == nil {
					o.Embedded.File, err = ReadConfig(path, o.Subjects)
				}
				if err != nil {
					t.Fatal(err)
				}
				options = append(options, natsgo.UserInfo("app", "app"))
			}
			b, err := Start(wait.Bounded(t), o)
			if err != nil {
				t.Fatal(err)
			}
			defer b.Close()
			auth := &pausedAuth{clientAuth: b.auth}
			b.running.(*server.Options).CustomClientAuthentication = auth
			conn, err := natsgo.Connect(b.URL(), options...)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			all, err := conn.SubscribeSync(">")
			if err := errors.Join(err, conn.FlushTimeout(wait.Timeout)); err != nil {
				t.Fatal(err)
			}

			auth.after.Store(new(func() {
				if err := errors.Join(conn.Publish(c.denied, nil), conn.FlushTimeout(wait.Timeout)); err != nil {
					t.Errorf("publish during the reload: %v", err)
				}
			}))
			address := freeport.Address(t)
			if err := b.dialRoutes([]string{address}); err != nil {
				t.Fatal(err)
			}
			if err := conn.Publish("last", nil); err != nil {
				t.Fatalf("the client was disconnected: %v", err)
			}
			if m, err := all.NextMsg(wait.Timeout); err != nil || m.Subject != "last" {
				t.Errorf("the client received %+v, %v; want only the last message", m, err)
			}

			if got := b.undialed(map[string]string{"n2": address, "n3": "n3.test:6222", "n4": ""}); !slices.Equal(got, []string{"n3.test:6222"}) {
				t.Errorf("the addresses still to dial are %q; want only the new one", got)
			}
		})
	}
}
