package broker

import (
	"cmp"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// pausedAuth calls a function after each check, which in a reload is just before the server
// rebuilds the deny filter.
type pausedAuth struct {
	*clientAuth
	after atomic.Pointer[func()]
}

func (a *pausedAuth) Check(c server.ClientAuthentication) bool {
	admitted := a.clientAuth.Check(c)
	if after := a.after.Load(); after != nil {
		(*after)()
	}
	return admitted
}

// reloadable is an embedded server with a WebSocket listener and the user app.
type reloadable struct {
	t       *testing.T
	server  *server.Server
	auth    *pausedAuth
	options *server.Options
}

func startReloadable(t *testing.T, settings string) *reloadable {
	t.Helper()
	r := &reloadable{t: t, options: &server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true}}
	r.options.Websocket = server.WebsocketOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoTLS: true, HandshakeTimeout: wait.Timeout}
	auth, err := installClientAuth(t.Context(), r.options, r.setUsers(r.options, settings))
	if err != nil {
		t.Fatal(err)
	}
	r.auth = &pausedAuth{clientAuth: auth}
	r.options.CustomClientAuthentication = r.auth
	if r.server, err = server.NewServer(r.options); err != nil {
		t.Fatal(err)
	}
	auth.server = r.server
	r.server.Start()
	t.Cleanup(func() { r.server.Shutdown(); r.server.WaitForShutdown() })
	if !r.server.ReadyForConnections(wait.Timeout) {
		t.Fatal("nats-server did not start")
	}
	return r
}

// setUsers gives o the user app, and the user node, which may publish anything.
func (r *reloadable) setUsers(o *server.Options, settings string) *Config {
	r.t.Helper()
	path := filepath.Join(r.t.TempDir(), "users.conf")
	text := `authorization { users = [{user: node, password: node}, {user: app, password: app, ` + settings + `}] }`
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
	subjects := nats.Subjects{Watch: "watch", KV: "kv"}
	file, err := ReadConfig(path, subjects)
	if err != nil {
		r.t.Fatal(err)
	}
	clear(file.lockedOut) // a reload must be safe whatever the rules are
	setUsers(o, file, nil, "", subjects)
	o.Users[0].Permissions.Publish = nil
	return file
}

func (r *reloadable) connect(url, user string) *natsgo.Conn {
	r.t.Helper()
	conn, err := natsgo.Connect(url, natsgo.UserInfo(user, user), natsgo.NoReconnect(), natsgo.Timeout(wait.Timeout),
		natsgo.ErrorHandler(func(*natsgo.Conn, *natsgo.Subscription, error) {}))
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(conn.Close)
	return conn
}

// TestReloadLeaksNoDeniedMessage: a message that is denied before and after a reload is not
// delivered during it. A client is disconnected only if its own permissions change, and it depends
// on the server to filter its messages.
func TestReloadLeaksNoDeniedMessage(t *testing.T) {
	t.Parallel()
	const (
		hidden   = `subscribe: {allow: "watch.>", deny: "watch.secret.>"}`
		oneLevel = `subscribe: "watch.*"`
		group    = `subscribe: {allow: "watch.>", deny: "watch.secret.> workers"}`
		readOnly = `, publish: {deny: ">"}`
	)
	for _, c := range []struct {
		name, before, after string
		subject, queue      string
		denied              string // default watch.secret.password
		stays               bool
	}{
		{name: "unchanged", before: hidden, after: hidden, subject: "watch.>", stays: true},
		{name: "unchanged queue group", before: group, after: group, subject: "watch.>", queue: "workers", stays: true},
		{name: "unchanged single level", before: oneLevel, after: oneLevel, subject: "watch.>", stays: true},
		{name: "unchanged requests", subject: ">", denied: "kv.put.k", stays: true},
		{name: "changed", before: hidden, after: hidden + readOnly, subject: "watch.>"},
		{name: "subscription revoked", before: hidden, after: `subscribe: "watch.app.>"`, subject: "watch.>"},
		{name: "changed queue group", before: group, after: group + readOnly, subject: "watch.>", queue: "workers"},
		{name: "changed single level", before: oneLevel, after: oneLevel + readOnly, subject: "watch.>"},
		{name: "changed requests", after: `publish: "kv.>"`, subject: ">", denied: "kv.put.k"},
		{name: "changed without an allow list", after: `publish: "kv.>"`, subject: "watch.>", denied: "kv.put.k", stays: true},
		{name: "changed allow list", before: `subscribe: "watch.app.>"`, after: hidden, subject: "watch.app.>", stays: true},
		{
			name: "changed with a deny rule elsewhere", subject: "watch.app.>", stays: true,
			before: `subscribe: {allow: ["watch.app.>", "watch.secret.a.>"], deny: "watch.secret.>"}`, after: hidden,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := startReloadable(t, "permissions: {"+c.before+"}")
			publisher := r.connect(r.server.ClientURL(), "node")
			clients := []*natsgo.Conn{r.connect(r.server.ClientURL(), "app"), r.connect(r.server.WebsocketURL(), "app")}
			for _, conn := range clients {
				if _, err := conn.QueueSubscribeSync(c.subject, c.queue); err != nil {
					t.Fatal(err)
				}
				if err := cmp.Or(conn.FlushWithContext(wait.Bounded(t)), conn.LastError()); err != nil {
					t.Fatal(err)
				}
			}
			r.auth.after.Store(new(func() {
				for range 30 { // so that each member of a queue group is likely to get one
					publisher.Publish(cmp.Or(c.denied, "watch.secret.password"), nil)
				}
				if err := publisher.FlushWithContext(wait.Bounded(t)); err != nil {
					t.Error(err)
				}
			}))
			next := *r.options
			if _, err := r.auth.reload(&next, r.setUsers(&next, "permissions: {"+c.after+"}")); err != nil {
				t.Fatal(err)
			}
			for _, conn := range clients {
				if stays := conn.FlushWithContext(wait.Bounded(t)) == nil; stays != c.stays {
					t.Errorf("client is connected = %v, want %v", stays, c.stays)
				}
				if n := conn.Stats().InMsgs; n > 0 {
					t.Errorf("client received %d denied messages", n)
				}
			}
		})
	}
}

// TestSessionsAreForgotten: clients that have left take no memory.
func TestSessionsAreForgotten(t *testing.T) {
	t.Parallel()
	r := startReloadable(t, "")
	conn := r.connect(r.server.ClientURL(), "app")
	id, _ := conn.GetClientID()
	known := func() bool { _, ok := r.auth.sessions.Load(id); return ok }
	if !known() {
		t.Fatal("the client has no session")
	}
	conn.Close()
	wait.Eventually(t, "the session is forgotten", func() bool { runtime.GC(); return !known() })
}

// TestReloadTakesLinearTime: checking a client's connection type does not get more expensive with
// more clients, which would make a reload quadratic. Allocated bytes stand in for time.
func TestReloadTakesLinearTime(t *testing.T) {
	const standard = "allowed_connection_types: [STANDARD]"
	r := startReloadable(t, standard)
	perClient := func(more int) uint64 {
		for range more {
			r.connect(r.server.ClientURL(), "app")
		}
		next := *r.options
		file := r.setUsers(&next, standard)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if _, err := r.auth.reload(&next, file); err != nil {
			t.Fatal(err)
		}
		runtime.ReadMemStats(&after)
		return (after.TotalAlloc - before.TotalAlloc) / uint64(r.server.NumClients())
	}
	if few, many := perClient(50), perClient(450); many > 2*few {
		t.Errorf("a reload allocates %d bytes per client with 50 clients, and %d with 500; want about the same", few, many)
	}
}
