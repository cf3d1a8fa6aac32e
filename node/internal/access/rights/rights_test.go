package rights

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestHTTPDecidesAsNATSServer compares what a user may put and watch over HTTP with what a real server
// lets through, for each kind of rule in the manual of nats-server.
func TestHTTPDecidesAsNATSServer(t *testing.T) {
	t.Parallel()
	keys := []string{"a", "a.x", "a.y", "a.x.deep", "b.x"}
	for _, rules := range []string{
		`publish: ">", subscribe: ">"`,
		`publish: {deny: ">"}, subscribe: {deny: ">"}`,
		`publish: ["kv.put.a", "kv.*.b.>"], subscribe: ["watch.a.*", "*.b.>"]`,
		`publish: {allow: "kv.>", deny: "*.put.*.x"}, subscribe: {allow: "watch.>", deny: "*.*.x"}`,
		`allow_responses: true`,
		`publish: "kv.put.a.*", allow_responses: {max: 5, expires: "1m"}`,
		`subscribe: {allow: "watch.> workers"}`,
		`subscribe: {allow: ["watch.a.>", "watch.> v1", "watch.> v1.>", "watch.> *.dev"], deny: "> *.prod"}`,
		`subscribe: {deny: ["> *.prod", "watch.a.>"]}`,
		`subscribe: {allow: "watch.a.*", deny: ["watch.>\tworkers", "watch.*.y"]}`,
	} {
		t.Run(rules, func(t *testing.T) {
			t.Parallel()
			user, conn, admin := serveUser(t, rules)
			puts := subscribe(t, admin, "kv.>")
			watches := make(map[string]*natsgo.Subscription)
			for _, pattern := range append([]string{">", "*", "a.>", "a.*", "*.x"}, keys...) {
				watches[pattern] = subscribe(t, conn, "watch."+pattern)
			}
			for _, key := range keys {
				if err := errors.Join(conn.Publish("kv.put."+key, nil), admin.Publish("watch."+key, nil)); err != nil {
					t.Fatal(err)
				}
			}
			for _, c := range []*natsgo.Conn{conn, admin, conn} {
				natstest.Flush(t, wait.Bounded(t), c)
			}
			put := received(puts)
			for _, key := range keys {
				if overHTTP := user.request("put", key) == nil; overHTTP != put["kv.put."+key] {
					t.Errorf("the put of %s is allowed over HTTP: %t, over NATS: %t", key, overHTTP, !overHTTP)
				}
			}
			for pattern, sub := range watches {
				delivered, hides := received(sub), user.Hides(pattern)
				for _, key := range keys {
					shown := user.Watch(pattern) == nil && server.SubjectMatchesFilter(key, pattern) && (hides == nil || !hides(key))
					// nats-server also accepts a.> from a user with a.*, and then filters the events.
					if shown != delivered["watch."+key] && (shown || !strings.HasSuffix(pattern, ">")) {
						t.Errorf("a watch of %s shows %s over HTTP: %t, over NATS: %t", pattern, key, shown, !shown)
					}
				}
			}
		})
	}
}

// serveUser starts a server, and returns a user with some rules, its connection, and one that may do
// everything.
func serveUser(t *testing.T, rules string) (user *User, conn, admin *natsgo.Conn) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "users.conf")
	if err := os.WriteFile(path, fmt.Appendf(nil, "authorization {users: [{user: u, password: p, permissions: {%s}}]}", rules), 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := server.ProcessConfigFile(path)
	if err != nil {
		t.Fatal(err)
	}
	user = &User{subjects: protocol.Subjects{Watch: "watch", KV: "kv"}}
	if user.may, err = Tighten(file.Users[0].Permissions, user.subjects); err != nil {
		t.Fatal(err)
	}
	s, _ := natstest.Serve(t, &server.Options{Users: []*server.User{{Username: "u", Permissions: user.may}, {Username: "admin"}}})
	quiet := natsgo.ErrorHandler(func(*natsgo.Conn, *natsgo.Subscription, error) {})
	return user, natstest.Dial(t, s.ClientURL(), natsgo.UserInfo("u", ""), quiet), natstest.Dial(t, s.ClientURL(), natsgo.UserInfo("admin", ""))
}

func subscribe(t *testing.T, conn *natsgo.Conn, subject string) *natsgo.Subscription {
	t.Helper()
	sub, err := conn.SubscribeSync(subject)
	if err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, wait.Bounded(t), conn)
	return sub
}

// received returns the subjects of the messages that have arrived.
func received(sub *natsgo.Subscription) map[string]bool {
	subjects := make(map[string]bool)
	for m, err := sub.NextMsg(0); err == nil; m, err = sub.NextMsg(0) {
		subjects[m.Subject] = true
	}
	return subjects
}
