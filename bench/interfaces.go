package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// interfaces compares the command, HTTP, the clients and layers with the plainest way to do the same.
var interfaces = func() *measure {
	m := &measure{
		name: "interfaces",
		full: size{samples: 3, count: math.MaxInt, duration: time.Second}, // count caps the numbers of clients and keys
		tiny: size{samples: 1, count: 3, duration: 5 * time.Millisecond},
		run:  runInterfaces,
	}
	for _, r := range interfaceRows {
		m.figures = append(m.figures, figure{r.figure(), "x", atMost(r.goal)})
	}
	return m
}()

// interfaceRow is a goal for one time divided by another.
type interfaceRow struct {
	name     string
	goal     float64
	ours     timer
	on       *store // where the baseline runs
	baseline timer
}

func (r interfaceRow) figure() string { return "interfaces-" + r.name }

var interfaceRows = []interfaceRow{
	{"new-mirrors", 0.5, revisionToMirrors(false), etcd, revisionToMaps},
	{"warm-mirrors", 0.5, revisionToMirrors(true), etcd, revisionToMaps},
	{"delete-100k", 1, withKeys(100_000, deleteCommand), etcd, withKeys(100_000, deletePrefix)},
	{"revert-4k", 1.5, withKeys(4000, revertCommand), watchcast, withKeys(4000, plainImport)},
	{"revert-100k", 1.5, withKeys(100_000, revertCommand), watchcast, withKeys(100_000, plainImport)},
	syncRow("sync-dir-start-4k", 1.6, 4000, "dir/", 0),
	syncRow("sync-dir-change-4k", 2, 4000, "dir/", syncChanges),
	syncRow("sync-dir-change-100k", 2, 100_000, "dir/", syncChanges),
	syncRow("sync-file-change-4k", 1.3, 4000, "app.json", syncChanges),
	{"python-mirror-4k", 1.5, withKeys(4000, python("mirror")), etcd, withKeys(4000, python("etcd3"))},
	{"python-mirror-100k", 0.8, withKeys(100_000, python("mirror")), etcd, withKeys(100_000, python("etcd3"))},
	{"python-changes", 0.5, withKeys(1000, python("mirror-changes")), etcd, withKeys(1000, python("etcd3-changes"))},
	{"asyncio-get", 1.5, withKeys(1, python("asyncio")), watchcast, withKeys(1, python("bare"))},
	{"js-mirror-4k", 2, withKeys(4000, javascript("mirror")), watchcast, withKeys(4000, javascript("bare"))},
	{"js-changes", 2, withKeys(1000, javascript("mirror-changes")), watchcast, withKeys(1000, javascript("bare-changes"))},
	{"follower-get", 0.6, withKeys(1, getAtFollower), etcd, withKeys(1, getAtFollower)},
	{"layers-start", 1.3, layered(3, false), watchcast, layered(1, false)},
	{"layers-put", 1.1, layered(3, true), watchcast, layered(1, true)},
}

// runInterfaces keeps both clusters running, so that the two times of a round are close together.
func runInterfaces(ctx context.Context, e env, size size) ([]finding, error) {
	sites := make(map[*store]*site)
	for _, store := range []*store{watchcast, etcd} {
		cluster := *store
		if store == etcd {
			cluster.servers = etcdWithLargeBatches
		}
		p, err := cluster.start(ctx, e.dir, 3)
		if err != nil {
			return nil, err
		}
		defer p.stop()
		leader, err := store.findLeader(ctx, p.members)
		if err != nil {
			return nil, err
		}
		first := slices.Index(p.members, leader)
		members := slices.Concat(p.members[first:], p.members[:first])
		sites[store] = &site{store: store, members: members, size: size, dir: p.dir, noise: bytes.Repeat([]byte("v"), peerValueBytes)}
	}
	milliseconds := func(s *site, t timer) func() (float64, error) {
		return func() (float64, error) {
			ctx, cancel := context.WithTimeout(ctx, trialTimeout)
			defer cancel()
			defer s.hangUp()
			d, err := t(ctx, s)
			return d.Seconds() * 1000, err
		}
	}
	found := make([]finding, len(interfaceRows))
	for i, r := range interfaceRows {
		if !slices.Contains(e.figures, r.figure()) {
			continue
		}
		ms, err := interleave(ctx, size.samples, milliseconds(sites[watchcast], r.ours), milliseconds(sites[r.on], r.baseline))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", r.name, err)
		}
		found[i] = finding{samples: ratios(ms[0], ms[1]), compare: map[string]float64{"ms": median(ms[0]), "baseline, ms": median(ms[1])}}
	}
	return found, nil
}

func etcdWithLargeBatches(dir string, n int) ([]*member, error) {
	members, err := etcdMembers(dir, n)
	for _, m := range members {
		m.addArgs("--max-txn-ops", strconv.Itoa(revisionKeys))
	}
	return members, err
}

func newPrefix() string { return rand.Text()[:8] + "." }

// prefixTimer times an operation on the keys under a prefix. They are in s.keys, and a is connected to
// the leader.
type prefixTimer func(ctx context.Context, s *site, a application, prefix string) (time.Duration, error)

// withKeys runs t on n new keys, and deletes them afterwards.
func withKeys(n int, t prefixTimer) timer {
	return func(ctx context.Context, s *site) (d time.Duration, err error) {
		prefix := newPrefix()
		if s.keys, err = s.fill(ctx, prefix, min(n, s.size.count)); err != nil {
			return 0, err
		}
		a := s.clients[0].(application)
		if d, err = t(ctx, s, a, prefix); err != nil {
			return 0, err
		}
		return d, a.deleteAll(ctx, prefix)
	}
}

func deletePrefix(ctx context.Context, _ *site, a application, prefix string) (time.Duration, error) {
	began := time.Now()
	err := a.deleteAll(ctx, prefix)
	return time.Since(began), err
}

const revisionKeys, revisionMirrors = 4000, 300

func revisionToMirrors(warm bool) timer {
	return func(ctx context.Context, s *site) (time.Duration, error) {
		fleet := size{watchers: min(revisionMirrors, s.size.count), count: min(revisionKeys, s.size.count), duration: 3 * s.size.duration}
		seconds, _, err := timeImport(ctx, s.members, fleet, newPrefix(), followMirror, warm, fleet.count)
		return time.Duration(seconds * float64(time.Second)), err
	}
}

// revisionToMaps writes keys and values of the same sizes as [timeImport].
func revisionToMaps(ctx context.Context, s *site) (time.Duration, error) {
	clients, err := s.connect(ctx, revisionMirrors)
	if err != nil {
		return 0, err
	}
	prefix, keys := newPrefix(), make([]string, min(revisionKeys, s.size.count))
	for i := range keys {
		keys[i] = fmt.Sprint(prefix, "k", i)
	}
	changed, shown := everyNth(len(clients))
	for _, a := range clients {
		if _, err := a.openMirror(ctx, prefix, changed); err != nil {
			return 0, err
		}
	}
	began := time.Now()
	if err = clients[0].putAll(ctx, keys, s.noise[:16]); err == nil {
		_, err = await(ctx, shown)
	}
	return time.Since(began), err
}

// getAtFollower times gets over HTTP, which for etcd go through its gateway.
func getAtFollower(ctx context.Context, s *site, a application, _ string) (time.Duration, error) {
	url, method, path, body := httpURL(s.members[1]), http.MethodGet, "/v1/kv/"+s.keys[0], ""
	if s.store == etcd {
		url, method, path = s.members[1].url, http.MethodPost, "/v3/kv/range"
		body = fmt.Sprintf(`{"key":%q}`, base64.StdEncoding.EncodeToString([]byte(s.keys[0])))
	}
	web := newHTTPClient(url, nil)
	defer web.close()
	return s.repeat(ctx, slices.Repeat([]application{a}, everydayCrowd), s.size.duration, func(ctx context.Context, _ *site, _ application, _ int) error {
		return web.exchange(ctx, method, path, []byte(body), io.Discard)
	})
}

// layered spreads 3,000 keys over n layers, of which a single one is a plain mirror. It times the
// start of a mirror, or a put until the mirror has applied it.
func layered(n int, put bool) timer {
	return func(ctx context.Context, s *site) (d time.Duration, err error) {
		var patterns []string
		for i := range n {
			prefix := newPrefix()
			if s.keys, err = s.fill(ctx, fmt.Sprint(prefix, i, "."), min(3000, s.size.count)/n); err != nil {
				return 0, err
			}
			patterns = append(patterns, prefix+">")
		}
		c := s.clients[0].(watchcastClient)
		changed, applied := everyNth(1)
		apply := func(*fanout.State) error { changed(); return nil }
		open := func() (*nats.ReportingMirror, error) {
			if n == 1 {
				return nats.OpenMirror(ctx, c.Client, patterns[0], apply, nats.MirrorOptions{})
			}
			return nats.OpenMirror(ctx, c.Client, patterns, apply, nats.MirrorOptions{})
		}
		m, err := open()
		if err != nil {
			return 0, err
		}
		defer m.Close()
		<-applied      // the initial state
		s.rest(ctx, 3) // mirrors verify once after their start
		return s.repeat(ctx, []application{c}, s.size.duration, func(ctx context.Context, s *site, a application, i int) (err error) {
			if !put {
				another, err := open()
				if err == nil {
					another.Close()
				}
				return err
			}
			if err = a.put(ctx, s.keys[0], fmt.Append(nil, i)); err == nil {
				_, err = await(ctx, applied)
			}
			return err
		})
	}
}
