package node

import (
	"fmt"
	"log/slog"
	"maps"
	"os"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/nats"
)

// replace renames a new file into the place of an old one.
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

// admits reports whether the broker lets a client in.
func admits(n *Node, options ...natsgo.Option) bool {
	conn, err := natsgo.Connect(n.NATSURL(), options...)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// TestNewUsers: a node uses the users, passwords and permissions of a new file without a restart.
// Clients whose user is gone or has another password are disconnected, all other connections stay.
func TestNewUsers(t *testing.T) {
	t.Parallel()
	log := &logged{}
	config, other := single(t), single(t)
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	config.Routes, other.Routes, other.ID = freeport.Address(t), freeport.Address(t), "n2"
	config.ClusterSecret, other.ClusterSecret = "long enough", "long enough"
	other.JoinRoutes, other.Subjects = []string{config.Routes}, nats.Subjects{Watch: "others", KV: "theirs"}
	config.NATSConfig = natsConfigFile(t, usersText(
		`{user: stays, password: secret}`, `{user: goes, password: secret}`, `{user: changes, password: secret}`, `{user: shrinks, password: secret}`))
	n := lead(t, config)
	start(t, other)
	eventually(t, "there is a route", func() bool { return len(n.broker.Routes()) == 1 })

	lost := make(chan string, 64)
	client := func(user string, options ...natsgo.Option) *natsgo.Conn {
		return connect(t, n.NATSURL(), append(options, natsgo.UserInfo(user, "secret"), natsgo.NoReconnect(),
			natsgo.ClosedHandler(func(*natsgo.Conn) { lost <- user }))...)
	}
	option, refused := refusals()
	stays, shrinks := client("stays"), client("shrinks", option)
	client("goes")
	client("changes")
	everything, err := stays.SubscribeSync(">") // must not receive requests, also later
	if err != nil {
		t.Fatal(err)
	}
	if _, err := shrinks.SubscribeSync("watch.secret.>"); err != nil {
		t.Fatal(err)
	}
	if err := shrinks.FlushWithContext(bounded(t)); err != nil {
		t.Fatal(err)
	}
	own := func() string {
		publisher, _ := n.broker.Publisher.GetClientID()
		service, _ := n.broker.Service.GetClientID()
		return fmt.Sprint(publisher, service)
	}
	routes, before := n.broker.Routes(), own()

	replace(t, config.NATSConfig, `authorization { default_permissions: {publish: "kv.>", subscribe: ["watch.app.>", "_INBOX.>"]}
		users = [ {user: stays, password: secret, permissions: {publish: ">", subscribe: ">"}}
			{user: changes, password: other}, {user: shrinks, password: secret}, {user: new, password: secret} ] }`)
	eventually(t, "the new user is let in", func() bool { return admits(n, natsgo.UserInfo("new", "secret")) })
	gone := map[string]bool{<-lost: true, <-lost: true}
	if !maps.Equal(gone, map[string]bool{"goes": true, "changes": true}) {
		t.Errorf("disconnected were %v", gone)
	}
	wantRefusal(t, refused, "subscription", "watch.secret.>")
	for user, want := range map[string]bool{"goes": false, "changes": false, "stays": true} {
		if admits(n, natsgo.UserInfo(user, "secret")) != want {
			t.Errorf("%s is let in: %v, want %v", user, !want, want)
		}
	}
	if !stays.IsConnected() || !shrinks.IsConnected() || own() != before || !maps.Equal(n.broker.Routes(), routes) {
		t.Errorf("other connections have ended: routes %v, before %v; own %s, before %s", n.broker.Routes(), routes, own(), before)
	}

	// The restrictions of all clients hold for the new users, too.
	if _, err := revisionOf(request(t, stays, "kv.put.app.k", []byte("v"))); err != nil {
		t.Fatal(err)
	}
	for subject := ""; subject != "watch.app.k"; {
		m, err := everything.NextMsgWithContext(bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		if subject = m.Subject; strings.HasPrefix(subject, "kv.") {
			t.Errorf("a client that subscribes to everything received the request %s", subject)
		}
	}
	option, refused = refusals()
	if err := connect(t, n.NATSURL(), natsgo.UserInfo("new", "secret"), option).Publish("watch.k", nil); err != nil {
		t.Fatal(err)
	}
	wantRefusal(t, refused, "publish", "watch.k")

	// A bad file changes nothing, and the log says so once.
	for _, bad := range []struct{ text, reason string }{{oneUser + "tsl {}", "tsl"}, {"", "has no users any more"}} {
		replace(t, config.NATSConfig, bad.text)
		eventually(t, "the log names the bad file", func() bool { return len(log.lines(bad.reason)) == 1 })
		if !admits(n, natsgo.UserInfo("new", "secret")) || !stays.IsConnected() {
			t.Errorf("a file with %q has changed the users", bad.text)
		}
	}
	replace(t, config.NATSConfig, usersText(`{user: last, password: secret}`)+`websocket { listen: "127.0.0.1:8443" }`)
	eventually(t, "the next good file is used", func() bool { return admits(n, natsgo.UserInfo("last", "secret")) })
	eventually(t, "the log names what needs a restart", func() bool { return len(log.lines("settings=websocket")) == 1 })
	if lines := log.lines("cannot use the new users"); len(lines) != 2 {
		t.Errorf("the log has %q; want a line for each bad file", lines)
	}
	good, err := os.ReadFile(config.NATSConfig)
	if err != nil {
		t.Fatal(err)
	}
	replace(t, config.NATSConfig, "rubbish {")
	eventually(t, "the log names the bad file", func() bool { return len(log.lines("cannot use the new users")) == 3 })
	replace(t, config.NATSConfig, string(good))
	eventually(t, "the log says that the file is good again", func() bool { return len(log.lines("again as it was")) == 1 })
}

// TestFirstUsers: a file that had no users gets some. Clients without credentials are then refused.
func TestFirstUsers(t *testing.T) {
	t.Parallel()
	config := single(t)
	config.NATSConfig = natsConfigFile(t, "")
	n := lead(t, config)
	closed := make(chan struct{})
	connect(t, n.NATSURL(), natsgo.NoReconnect(), natsgo.ClosedHandler(func(*natsgo.Conn) { close(closed) }))
	program, err := n.broker.ClientConn()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(program.Close)
	before, _ := program.GetClientID()
	replace(t, config.NATSConfig, oneUser)
	<-closed
	if admits(n) || !admits(n, natsgo.UserInfo("app", "secret")) {
		t.Error("clients need no credentials")
	}
	if after, err := program.GetClientID(); after != before || !program.IsConnected() {
		t.Errorf("the program that embeds the node was disconnected: %v", err)
	}
}

// TestOneKeyIsForbidden: a watch of all keys gets its events in bundles. If its user may not receive the events of one key
// any more, it goes on to follow the others.
func TestOneKeyIsForbidden(t *testing.T) {
	t.Parallel()
	config := inMemoryAlone(t)
	user := func(permissions string) string {
		return usersText(`{user: u, password: secret, permissions: {publish: "kv.>", subscribe: {allow: ">"` + permissions + `}}}`)
	}
	config.NATSConfig = natsConfigFile(t, user(""))
	n := lead(t, config)
	c := clientOn(t, connect(t, n.NATSURL(), append(nats.ClientConn(), natsgo.UserInfo("u", "secret"))...))
	w, err := c.Watch(bounded(t), ">", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Stop)
	bundled := func() bool { return n.broker.Interest()("_watch_bundles.all") }
	eventually(t, "the watch takes bundles", bundled)
	events := func(often int) {
		t.Helper()
		for i := 0; i < often; {
			put(t, n, "k", fmt.Sprint(i))
			u, err := w.Next(bounded(t))
			for err == nil && u.Kind != nats.Changed {
				u, err = w.Next(bounded(t))
			}
			if err != nil {
				t.Fatal(err)
			}
			if !u.Asked {
				i++
			}
		}
	}
	events(10)
	replace(t, config.NATSConfig, user(`, deny: "watch.secret"`))
	eventually(t, "the watch takes events", func() bool { put(t, n, "k", "v"); return !bundled() })
	events(10)
}
