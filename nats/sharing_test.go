package nats

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestSharing checks which watches share a request.
func TestSharing(t *testing.T) {
	var s sharing
	group := func(patterns ...string) (got []string) {
		var all []*part
		for _, p := range patterns {
			all = append(all, &part{w: &Watch{pattern: p}})
		}
		watches := 0
		for _, g := range s.groups(all, 256<<10) {
			got = append(got, strings.Join(g.patterns, " "))
			watches += len(g.parts)
		}
		if watches != len(patterns) {
			t.Errorf("%d watches are in groups, want %d", watches, len(patterns))
		}
		return got
	}
	refused := &Error{Code: CodeBadRequest}
	for _, want := range [][]string{
		{"*.x a a.> b b.c"},
		{"*.x", "a a.>", "b b.c"},
		{"*.x", "a", "a.>", "b", "b.c"},
		{"*.x", "a", "a.>", "b", "b.c"},
	} {
		if got := group("b.c", "a", "a.>", "a", "*.x", "b"); !slices.Equal(got, want) {
			t.Errorf("groups are %q, want %q", got, want)
		}
		if s.divide(resyncGroup{patterns: []string{"a", "b"}}, &Error{Code: CodeUnavailable}) || s.divide(resyncGroup{patterns: []string{"a"}}, refused) {
			t.Error("groups are divided without need")
		}
		if !s.divide(resyncGroup{patterns: []string{"a", "b"}, apart: s.apart.Load()}, refused) {
			t.Error("a refused group is not divided")
		}
	}
	s.apart.Store(together)
	var many []string
	for i := range 2*protocol.MaxPatterns + 1 {
		many = append(many, fmt.Sprintf("k%04d", i))
	}
	if got := group(many...); len(got) != 3 {
		t.Errorf("%d patterns are in %d groups", len(many), len(got))
	}
}

// TestWatchesShareRequests: thousands of watches of a client begin and verify with a few requests. That also
// works for a user with permissions for two prefixes.
func TestWatchesShareRequests(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	const watches = 2000
	allowed := func(publish ...string) *server.Permissions {
		return &server.Permissions{Publish: &server.SubjectPermission{Allow: append(publish, "kv.ack.>")}}
	}
	for name, c := range map[string]struct {
		permissions *server.Permissions
		tries       int // requests for each answer, because some are refused
	}{
		"everything":   {nil, 1},
		"two prefixes": {allowed("kv.list.a.>", "kv.since.a", "kv.since.a.>", "kv.list.b.>", "kv.since.b", "kv.since.b.>", "kv.list.a", "kv.list.b"), 2},
	} {
		cases.Run(t, name, func(t *testing.T) {
			k := kvtest.Start(t, kvtest.NewBackend(), func(o *server.Options) {
				o.Users = []*server.User{{Username: "all", Password: "x"}, {Username: "some", Password: "x", Permissions: c.permissions}}
				o.NoAuthUser = "all"
			})
			client := clientOn(t, natstest.Dial(t, strings.Replace(k.Broker.ClientURL(), "//", "//some:x@", 1), ClientConn()...))
			var all []*Watch
			began := time.Now()
			for i := range watches {
				pattern := fmt.Sprintf("%c.k%d", 'a'+i%2, i)
				k.Backend.Write(Operation{Key: pattern, Value: []byte("v")}, "")
				w, err := client.Watch(k.Ctx, pattern, WatchOptions{})
				if err != nil {
					t.Fatal(err)
				}
				all = append(all, w)
			}
			for i, w := range all {
				for synced := false; !synced; {
					u, err := w.Next(k.Ctx)
					if err != nil || u.Kind == Changed && u.Event.Key != w.pattern {
						t.Fatalf("watch %d: %+v, %v", i, u, err)
					}
					synced = u.Kind == Synced
				}
				if w.Stats().Keys != 1 {
					t.Fatalf("watch %d has %d keys", i, w.Stats().Keys)
				}
			}
			requests := 0
			for _, e := range natstest.ServiceStats(t, k.Ctx, k.Client, "watchcast").Endpoints {
				requests += e.NumRequests
			}
			// On a slow machine some requests are sent again before they are answered.
			if most := 2 * c.tries * int(2*sharedAtOnce+sharedRate*time.Since(began).Seconds()); requests > most {
				t.Errorf("%d watches made %d requests, want %d at most", watches, requests, most)
			}
			if err := client.resyncs.share(k.Ctx, client.resyncs.shared, all); err != nil && !errors.Is(err, ErrUnavailable) {
				t.Error(err)
			}
		})
	}
}

// TestSharedRequestFits: the patterns of a shared request fit into the shortest messages that a broker may be limited to.
func TestSharedRequestFits(t *testing.T) {
	var s sharing
	var all []*part
	for i := range 400 {
		all = append(all, &part{w: &Watch{pattern: strings.Repeat("x", 900) + strconv.Itoa(i)}})
	}
	const payload = 64 << 10
	for _, g := range s.groups(all, patternsBytes(payload)) {
		if n := len(strings.Join(g.patterns, "\n")); n > payload-2<<10 {
			t.Errorf("a request has patterns of %d bytes", n)
		}
	}
}
