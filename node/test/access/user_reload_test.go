package access_test

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// replace atomically replaces a file.
func replace(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file+".new", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(file+".new", file); err != nil {
		t.Fatal(err)
	}
}

func usersText(users ...string) string {
	return "authorization { users = [\n" + strings.Join(users, "\n") + "\n] }\n"
}

// admits reports whether the NATS server accepts a client.
func admits(n *node.Node, options ...natsgo.Option) bool {
	conn, err := natsgo.Connect(n.NATSURL(), options...)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// TestUserReload: a node applies changed users, passwords and permissions without a restart.
// Clients whose user was removed or has a new password are disconnected, and all others stay
// connected.
func TestUserReload(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	config, other := clustertest.Single(t), clustertest.Single(t)
	config.Raft, other.Raft = freeport.Address(t), freeport.Address(t)
	other.Join, other.Nonvoter = config.Raft, true
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	config.Routes, other.Routes, other.ID = freeport.Address(t), freeport.Address(t), "n2"
	config.ClusterSecret, other.ClusterSecret = "long enough", "long enough"
	other.JoinRoutes = []string{config.Routes}
	// Otherwise a client whose handshake times out would try the other node, which keeps these users.
	config.NoAdvertise, other.NoAdvertise = true, true
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(
		`{user: stays, password: secret, permissions: {publish: ">", subscribe: ">"}}`,
		`{user: goes, password: secret}`, `{user: changes, password: secret}`, `{user: shrinks, password: secret}`))
	users, err := os.ReadFile(config.NATSConfig)
	if err != nil {
		t.Fatal(err)
	}
	other.NATSConfig = clustertest.NATSConfigFile(t, string(users))
	n := clustertest.StartReady(t, config)
	clustertest.Start(t, other)
	wait.Eventually(t, "the route is established", func() bool { return len(clustertest.Inside(n).Broker.Routes()) == 1 })

	lost := make(chan string, 64)
	client := func(user string, options ...natsgo.Option) *natsgo.Conn {
		return clustertest.Connect(t, n.NATSURL(), append(options, natsgo.UserInfo(user, "secret"), natsgo.NoReconnect(),
			natsgo.ClosedHandler(func(*natsgo.Conn) { lost <- user }))...)
	}
	option, refused := clustertest.Refusals()
	stays, shrinks := client("stays"), client("shrinks", option)
	client("goes")
	client("changes")
	everything, err := stays.SubscribeSync(">") // must never receive requests
	if err != nil {
		t.Fatal(err)
	}
	if _, err := shrinks.SubscribeSync("watch.secret.>"); err != nil {
		t.Fatal(err)
	}
	if err := shrinks.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	own := func() string {
		publisher, _ := clustertest.Inside(n).Broker.Publisher.GetClientID()
		service, _ := clustertest.Inside(n).Broker.Service.GetClientID()
		return fmt.Sprint(publisher, service)
	}
	routes, before := clustertest.Inside(n).Broker.Routes(), own()

	replace(t, config.NATSConfig, `authorization { default_permissions: {publish: "kv.>", subscribe: ["watch.app.>", "_INBOX.>"]}
		users = [ {user: stays, password: secret, permissions: {publish: ">", subscribe: ">"}}
			{user: changes, password: other}, {user: shrinks, password: secret}, {user: new, password: secret} ] }`)
	wait.Eventually(t, "the new user is accepted", func() bool { return admits(n, natsgo.UserInfo("new", "secret")) })
	gone := wait.Within(t, "the wait for two disconnects", func() map[string]bool { return map[string]bool{<-lost: true, <-lost: true} })
	if !maps.Equal(gone, map[string]bool{"goes": true, "changes": true}) {
		t.Errorf("disconnected users = %v, want only the removed and the changed one", gone)
	}
	clustertest.WantRefusal(t, refused, "subscription", "watch.secret.>")
	for user, want := range map[string]bool{"goes": false, "changes": false, "stays": true} {
		if admits(n, natsgo.UserInfo(user, "secret")) != want {
			t.Errorf("%s accepted = %v, want %v", user, !want, want)
		}
	}
	if !stays.IsConnected() || !shrinks.IsConnected() || own() != before || !maps.Equal(clustertest.Inside(n).Broker.Routes(), routes) {
		t.Errorf("the reload closed other connections: routes %v, were %v; the node's own %s, were %s", clustertest.Inside(n).Broker.Routes(), routes, own(), before)
	}

	// The restrictions on all clients also apply to the new users.
	if _, err := clustertest.RevisionOf(clustertest.Request(t, stays, "kv.put.app.k", []byte("v"))); err != nil {
		t.Fatal(err)
	}
	for subject := ""; subject != "watch.app.k"; {
		m, err := everything.NextMsgWithContext(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		subject = m.Subject
		if strings.HasPrefix(subject, "kv.") {
			t.Errorf("a client that subscribes to everything received the request %s", subject)
		}
	}
	option, refused = clustertest.Refusals()
	if err := clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("new", "secret"), option).Publish("watch.k", nil); err != nil {
		t.Fatal(err)
	}
	clustertest.WantRefusal(t, refused, "publish", "watch.k")

	// An invalid file changes nothing, and is logged once.
	for _, bad := range []struct{ text, reason string }{{clustertest.OneUser + "tsl {}", "tsl"}, {"", "no longer lists any users"}} {
		replace(t, config.NATSConfig, bad.text)
		wait.Eventually(t, "the log reports the bad file", func() bool { return len(log.Lines(bad.reason)) == 1 })
		if !admits(n, natsgo.UserInfo("new", "secret")) || !stays.IsConnected() {
			t.Errorf("a bad file with %q changed the users", bad.text)
		}
	}
	replace(t, config.NATSConfig, usersText(`{user: last, password: secret}`)+`websocket { listen: "127.0.0.1:8443" }`)
	wait.Eventually(t, "the next good file is used", func() bool { return admits(n, natsgo.UserInfo("last", "secret")) })
	wait.Eventually(t, "the log reports what needs a restart", func() bool { return len(log.Lines("settings=websocket")) == 1 })
	if lines := log.Lines("cannot use the new NATS users"); len(lines) != 2 {
		t.Errorf("logged %q; want a line for each bad file", lines)
	}
	good, err := os.ReadFile(config.NATSConfig)
	if err != nil {
		t.Fatal(err)
	}
	replace(t, config.NATSConfig, "rubbish {")
	wait.Eventually(t, "the log reports the bad file", func() bool { return len(log.Lines("cannot use the new NATS users")) == 3 })
	replace(t, config.NATSConfig, string(good))
	wait.Eventually(t, "the log reports that the file was reverted", func() bool { return len(log.Lines("was reverted")) == 1 })
}

// TestReloadAddsFirstUsers: once users are added to a file that had none, clients without
// credentials are refused.
func TestReloadAddsFirstUsers(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, "")
	n := clustertest.StartReady(t, config)
	closed := make(chan struct{})
	clustertest.Connect(t, n.NATSURL(), natsgo.NoReconnect(), natsgo.ClosedHandler(func(*natsgo.Conn) { close(closed) }))
	program, err := clustertest.Inside(n).Broker.ClientConn()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(program.Close)
	before, _ := program.GetClientID()
	replace(t, config.NATSConfig, clustertest.OneUser)
	wait.Within(t, "the wait for the anonymous client's disconnect", func() struct{} { return <-closed })
	if admits(n) || !admits(n, natsgo.UserInfo("app", "secret")) {
		t.Error("want anonymous clients rejected and the user app accepted")
	}
	if after, err := program.GetClientID(); after != before || !program.IsConnected() {
		t.Errorf("the embedding application was disconnected: %v", err)
	}
}

// TestDeniedKeyEndsAWatchOfAllKeys: a reload revokes the bundles that could contain the key. The user
// may no longer read all keys either, so the watch cannot catch up, and says so.
func TestDeniedKeyEndsAWatchOfAllKeys(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleInMemory(t)
	user := func(permissions string) string {
		return usersText(`{user: u, password: secret, permissions: ` + permissions + `}`)
	}
	config.NATSConfig = clustertest.NATSConfigFile(t, user(`{publish: "kv.>", subscribe: ">"}`))
	n := clustertest.StartReady(t, config)
	c := clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), append(nats.ClientConn(), natsgo.UserInfo("u", "secret"), natsgo.CustomInboxPrefix("_INBOX_u"))...))
	w, err := c.Watch(t.Context(), ">", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Stop)
	bundled := func() bool { return clustertest.Inside(n).Broker.Interest()("_watch_bundles.all") }
	wait.Eventually(t, "the watch subscribes to bundles", bundled)
	if u, err := w.Next(wait.Bounded(t)); err != nil {
		t.Fatalf("Next() = %+v, %v before the reload", u, err)
	}
	replace(t, config.NATSConfig, user(`{publish: "kv.get.k", subscribe: {allow: ["watch.>", "_watch.>", "_INBOX_u.>"], deny: "watch.secret"}}`))
	wait.Eventually(t, "the bundles are revoked", func() bool { return !bundled() })
	clustertest.Put(t, n, "secret", "v")
	for ctx := wait.Bounded(t); err == nil; {
		var u nats.Update
		if u, err = w.Next(ctx); u.Kind == nats.Changed {
			t.Errorf("the watch returned %s", u.Event.Key)
		}
	}
	if !errors.Is(err, nats.ErrRequestForbidden) {
		t.Errorf("the watch ended with %v, want %v", err, nats.ErrRequestForbidden)
	}
}

// TestUserReloadWithBcryptIsFast: while the server reloads its users, clients with bcrypt passwords
// do not keep new clients waiting. Checking each of them again would take a minute here, which is
// longer than the test waits.
func TestUserReloadWithBcryptIsFast(t *testing.T) {
	longtest.SkipRace(t, "hashes many passwords")
	t.Parallel()
	hash := func(password string, cost int) string {
		h, err := bcrypt.GenerateFromPassword([]byte(password), cost)
		if err != nil {
			t.Fatal(err)
		}
		return string(h)
	}
	config := clustertest.Single(t)
	quick := fmt.Sprintf(`{user: a, password: "%s"}`, hash("secret", bcrypt.MinCost))
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(quick))
	n := clustertest.StartReady(t, config)
	clients := make([]*natsgo.Conn, 1000)
	for i := range clients {
		clients[i] = clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("a", "secret"), natsgo.NoReconnect())
	}
	// The same password, with a hash that takes at least 70 ms to check. The clients stay
	// connected.
	slow := fmt.Sprintf(`{user: a, password: "%s"}`, hash("secret", 10))
	replace(t, config.NATSConfig, usersText(slow, `{user: b, password: secret}`))
	soon := func(user, password string) {
		t.Helper()
		wait.Eventually(t, "the new user is accepted", func() bool { return admits(n, natsgo.UserInfo(user, password)) })
	}
	soon("b", "secret")
	for _, c := range clients {
		if !c.IsConnected() {
			t.Fatal("a client was disconnected")
		}
	}
	if !admits(n, natsgo.UserInfo("a", "secret")) || admits(n, natsgo.UserInfo("a", "other")) {
		t.Error("want the hashed password accepted, and no other")
	}
	replace(t, config.NATSConfig, usersText(fmt.Sprintf(`{user: a, password: "%s"}`, hash("new", 10))))
	soon("a", "new")
	wait.Eventually(t, "clients with the old password are disconnected", func() bool { return clients[0].IsClosed() && clients[len(clients)-1].IsClosed() })
}
