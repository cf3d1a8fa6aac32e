package nats

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// TestRevokedTogether: if a user loses the right to two patterns at once, both watches become stale. The one that is
// allowed again receives events again.
func TestRevokedTogether(t *testing.T) {
	t.Parallel()
	users := func(patterns ...string) []*server.User {
		allowed := &server.SubjectPermission{Allow: []string{"_watch.>", "_INBOX.>"}}
		for _, p := range patterns {
			allowed.Allow = append(allowed.Allow, "watch."+p)
		}
		return []*server.User{{Username: "all", Password: "x"}, {Username: "some", Password: "x", Permissions: &server.Permissions{Subscribe: allowed}}}
	}
	var options *server.Options
	l := startHeardLeader(t, 0, func(o *server.Options) {
		o.Users, o.NoAuthUser = users("a.>", "b.>"), "all"
		options = o
	})
	var err error
	if l.c, err = NewClient(ClientOptions{Conn: natstest.Dial(t, strings.Replace(l.Broker.ClientURL(), "//", "//some:x@", 1), ClientConn()...), Verify: time.Second}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.c.Close)
	l.beacon()
	watches := make(map[string]*Watch)
	for _, p := range []string{"a.>", "b.>"} {
		if watches[p], err = l.c.Watch(l.ctx, p, WatchOptions{}); err != nil {
			t.Fatal(err)
		}
		l.w = watches[p]
		l.until(Synced)
	}
	allow := func(patterns ...string) {
		t.Helper()
		o := options.Clone()
		o.Users = users(patterns...)
		if err := l.Broker.ReloadOptions(o); err != nil {
			t.Fatal(err)
		}
	}
	allow()
	for _, l.w = range watches {
		l.until(Stale)
	}
	state := func(w *Watch) (stale, refused bool) {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.stale, w.refused != ""
	}
	// The second one is allowed at the moment when the first one is forbidden again.
	for p, other := range map[string]string{"a.>": "b.>", "b.>": "a.>"} {
		allow(p)
		key := strings.Replace(p, ">", "k", 1)
		l.w = watches[p]
		for l.publish(key); l.until(Changed).Asked; l.publish(key) {
		}
		for stale, refused := true, false; stale || !refused; l.beacon() {
			select {
			case <-l.beat.C:
			case <-l.ctx.Done():
				t.Fatalf("%s is stale: %v; %s is refused: %v", p, stale, other, refused)
			}
			stale, _ = state(watches[p])
			_, refused = state(watches[other])
		}
	}
}
