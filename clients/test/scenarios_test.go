//go:build clients

package clients_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// longTTL is for keys that must not expire during a test.
const longTTL = 600

// scenarios are what every client must do, directly and through a proxy.
var scenarios = []struct {
	name  string
	nodes int
	run   func(*testing.T, cluster, []*driver)
	flags string
}{
	{"leader frozen", 3, leaderFrozen, ""},
	{"leader killed", 3, leaderKilled, ""},
	{"watch through failures", 3, watchThroughFailures, ""},
	{"start at a follower", 3, startAtFollower, ""},
	{"lock contended", 3, lockContended, ""},
	{"sums over batches", 3, sumsOverBatches, ""},
	{"large batch", 3, largeBatch, ""},
	{"restore", 3, restore, ""},
	{"reports", 3, reports, ""},
	{"report after apply", 1, reportAfterApply, ""},
	{"reads and writes", 1, readsAndWrites, "--max-data-bytes 500000"},
	{"prefix quota", 1, prefixQuota, "--max-prefix-bytes search=1MiB"},
	{"keep the TTL", 1, keepTTL, ""},
	{"unchanged prefix", 1, unchangedPrefix, ""},
	{"history", 1, history, ""},
	{"delete a prefix", 1, deletePrefix, ""},
	{"lock queue", 1, lockQueue, ""},
	{"lock key deleted", 1, lockKeyDeleted, ""},
	{"lock key overwritten", 1, lockKeyOverwritten, ""},
	{"lock holder paused", 1, lockHolderPaused, ""},
	{"cluster frozen", 1, clusterFrozen, ""},
	{"held keys", 1, heldKeys, ""},
	{"held keys recovered", 1, heldKeysRecovered, ""},
}

// TestScenarios runs each scenario against the Go, Python, asyncio and JavaScript clients together,
// with a process for each node and each client.
func TestScenarios(t *testing.T) {
	t.Parallel()
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, s.nodes, strings.Fields(s.flags)...)
			s.run(t, c, c.connectAll(t))
		})
	}
}

// key returns a key that only this driver writes.
func (d *driver) key(prefix string) string { return prefix + "." + string(d.language) }

// increment adds one to a counter with compare-and-set, and fails on a conflict.
func (d *driver) increment(key string) {
	d.t.Helper()
	e := result[entry](d, "get", key)
	n, _ := strconv.Atoi(e.Value)
	d.do("cas", key, e.Revision, strconv.Itoa(n+1))
}

// awaitKeys waits until a number of keys match a pattern.
func (d *driver) awaitKeys(pattern string, n int) {
	d.t.Helper()
	wait.Eventually(d.t, fmt.Sprintf("%d keys match %s", n, pattern), func() bool {
		return len(result[values](d, "entries", pattern)) == n
	})
}

// together runs f for all drivers concurrently.
func together(t *testing.T, drivers []*driver, f func(*driver)) {
	var running sync.WaitGroup
	for _, d := range drivers {
		running.Go(func() { f(d) })
	}
	running.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

// leaderFrozen: clients leave a frozen node in time to keep their locks, places in a queue and held
// keys.
func leaderFrozen(t *testing.T, c cluster, drivers []*driver) {
	const ttl = 20
	waiters := c.connectAll(t)
	held := map[*driver]uint64{}
	for i, d := range drivers {
		d.do("mirror", "app.>")
		d.do("hold", d.key("svc"), "up", ttl)
		d.do("lock", d.key("job"), ttl)
		waiters[i].send("lock", d.key("job"), ttl)
		d.awaitKeys(d.key("job")+".lock.*", 2)
		d.awaitKeys(d.key("svc"), 1)
		held[d] = result[entry](d, "get", d.key("svc")).Revision
	}
	observer := c[1:].connect(t, python)
	contenders := result[values](observer, "entries", "job.>")
	c[0].signal(syscall.SIGSTOP)

	observer.do("put", "app.clock", "", ttl) // expires after every key that was not renewed since the freeze
	observer.do("mirror", "app.>")
	observer.awaitState(values{})
	observer.do("put", "app.a", "1")
	if now := result[values](observer, "entries", "job.>"); !maps.Equal(now, contenders) {
		t.Errorf("the contenders are %v; want %v", now, contenders)
	}
	for i, d := range drivers {
		if !result[bool](d, "held", d.key("job")) {
			t.Errorf("%s lost its lock", d.language)
		}
		if e := result[entry](d, "get", d.key("svc")); e.Revision != held[d] {
			t.Errorf("%s put its held key again", d.language)
		}
		d.awaitState(values{"app.a": "1"})
		d.do("release", d.key("job"))
		waiters[i].succeeded()
	}
}

// leaderKilled: each write is applied exactly once, and mirrors and locks continue.
func leaderKilled(t *testing.T, c cluster, drivers []*driver) {
	const writes = 20
	want := values{}
	for _, d := range drivers {
		d.do("mirror", "count.>")
		d.do("lock", d.key("job"), longTTL)
		d.do("put", d.key("count"), "0")
		want[d.key("count")] = strconv.Itoa(writes)
	}
	kill := sync.OnceFunc(func() { c[0].signal(syscall.SIGKILL) })
	together(t, drivers, func(d *driver) {
		for i := range writes {
			if i == writes/2 {
				kill()
			}
			d.increment(d.key("count")) // a retry that is applied twice would conflict
		}
	})
	for _, d := range drivers {
		d.awaitState(want)
		d.do("batch", values{"fenced": ""}, d.key("job"))
	}
}

// sumsOverBatches: no mirror or list shows part of a batch, even when its node is killed.
func sumsOverBatches(t *testing.T, c cluster, readers []*driver) {
	const accounts, batches = 20, 45
	transfer := func(n int) values {
		v := values{"sum.0": strconv.Itoa(-n * (accounts - 1))}
		for i := 1; i < accounts; i++ {
			v[fmt.Sprint("sum.", i)] = strings.Repeat("0", 2000) + strconv.Itoa(n) // so that a batch spans several reads
		}
		return v
	}
	writers := c.connectAll(t)
	writers[0].do("batch", transfer(0))
	for _, d := range readers {
		d.do("mirror", "sum.>")
	}
	together(t, append(readers, writers[0]), func(d *driver) {
		if d == writers[0] {
			for n := 1; n <= batches; n++ {
				writers[n%len(writers)].do("batch", transfer(n))
				if n == batches/2 {
					c[0].signal(syscall.SIGKILL)
				}
			}
			return
		}
		for last := 0; last != batches; {
			mirrored, listed := result[values](d, "next"), result[values](d, "entries", "sum.>")
			n, _ := strconv.Atoi(mirrored["sum.1"])
			m, _ := strconv.Atoi(listed["sum.1"])
			if !maps.Equal(mirrored, transfer(n)) || !maps.Equal(listed, transfer(m)) || n < last || m < n {
				t.Errorf("%s: after batch %d, the mirror shows %d and the list %d, or parts of others", d.language, last, n, m)
				return
			}
			last = n
		}
	})
}

// largeBatch: every client can send the largest batch, and every mirror shows it as one step.
func largeBatch(t *testing.T, _ cluster, drivers []*driver) {
	configuration := func(version string) values {
		v := values{}
		for i := range 4096 {
			v[fmt.Sprint("app.", i)] = version
		}
		return v
	}
	drivers[0].do("batch", configuration("first"))
	for _, d := range drivers {
		d.do("mirror", "app.>")
		d.awaitState(configuration("first"))
	}
	for _, writer := range drivers {
		want := configuration(string(writer.language))
		writer.do("batch", want)
		for _, d := range drivers {
			if got := result[values](d, "next"); !maps.Equal(got, want) {
				t.Errorf("%s does not show the batch from %s as one step", d.language, writer.language)
			}
		}
	}
}

// restore: mirrors go straight to the restored state, and locks stay with their holders.
func restore(t *testing.T, c cluster, drivers []*driver) {
	before, after := values{"app.a": "1", "app.b": "1"}, values{"app.a": "2", "app.c": "2"}
	backup := filepath.Join(t.TempDir(), "backup")
	drivers[0].do("batch", before)
	run(t, ".", watchcast(t), "backup", backup, "--http", c[c.leader(t)].http)
	drivers[0].do("batch", map[string]any{"app.a": "2", "app.b": nil, "app.c": "2"})
	for _, d := range drivers {
		d.do("lock", d.key("job"), longTTL)
		d.do("mirror", "app.>")
		d.awaitState(after)
	}
	run(t, ".", watchcast(t), "restore", backup, "--http", c[c.leader(t)].http)
	for _, d := range drivers {
		if got := result[values](d, "next"); !maps.Equal(got, before) {
			t.Errorf("%s shows %v; want %v", d.language, got, before)
		}
		d.do("batch", values{"fenced": ""}, d.key("job")) // with a reading from before the restore
		if !result[bool](d, "held", d.key("job")) {
			t.Errorf("%s lost its lock", d.language)
		}
	}
}

// readsAndWrites: all clients agree on keys, values and errors.
func readsAndWrites(t *testing.T, c cluster, drivers []*driver) {
	odd := values{}
	for _, key := range []string{"a b/../c?#%20", "*", ">.x", ".a", "a.", "a..b", "a...b", "...", "Größe\u00a0\u009b😀", "\n\x00'", "__proto__"} {
		if p := c[0].front; p != nil && p.noNUL {
			key = strings.ReplaceAll(key, "\x00", "")
		}
		odd[key] = "\ufeff" + key
	}
	for i, d := range drivers {
		other := drivers[(i+1)%len(drivers)]
		d.do("batch", odd)
		if got := result[values](other, "entries", ">"); !maps.Equal(got, odd) {
			t.Errorf("%s lists %q after a batch from %s", other.language, got, d.language)
		}
		for key, value := range odd {
			if e := result[entry](d, "get", key); e.Value != value || e.TTL != 0 {
				t.Errorf("%s: %q is %+v", d.language, key, e)
			}
			d.do("delete", key)
		}

		revision := result[uint64](d, "cas", "k", 0, "")
		d.fails("Conflict", "cas", "k", 0, "x")
		d.fails("Conflict", "cas", "k", revision+1, "x")
		d.fails("NotFound", "batch", map[string]any{"k": "x", "missing": nil})
		d.fails("TooLarge", "put", strings.Repeat("k", 1025), "x")
		d.fails("QuotaExceeded", "put", "k", strings.Repeat("x", 600_000))
		if e := result[entry](other, "get", "k"); e != (entry{Key: "k", Revision: revision}) {
			t.Errorf("%s: a failed write left %+v", d.language, e)
		}
		d.do("put", "k", "x", 7200)
		if e := result[entry](d, "get", "k"); e.TTL < 7000 || e.TTL > 7201 {
			t.Errorf("%s: the TTL is %v s; want about 7200", d.language, e.TTL)
		}
		d.do("delete", "k")
		d.fails("NotFound", "get", "k")
		d.fails("NotFound", "delete", "k")
	}
}

// prefixQuota: a write that exceeds the quota of a prefix is rejected with the prefix and the
// remedy. A full prefix still admits locks, held keys and deletes, and affects no other.
func prefixQuota(t *testing.T, _ cluster, drivers []*driver) {
	for _, d := range drivers {
		d.do("put", d.key("search.old"), "")
	}
	for i, size := 0, 1<<19; size > 0; i++ {
		drivers[0].send("put", fmt.Sprint("search.", i), strings.Repeat("x", size))
		if drivers[0].receive().Error != "" {
			size /= 2
		}
	}
	value := strings.Repeat("x", 5000)
	for _, d := range drivers {
		for _, command := range [][]any{{"put", "search.new", value}, {"batch", values{"shop.new": "", "search.new": value}}} {
			d.send(command...)
			r := d.receive()
			if r.Error != "QuotaExceeded" || !regexp.MustCompile(`prefix is full.*search.*--max-prefix-bytes`).MatchString(r.Message) {
				t.Errorf("%s: %s failed with %s: %s; want the prefix and the remedy", d.language, command[0], r.Error, r.Message)
			}
		}
		d.fails("NotFound", "get", "shop.new")
		d.do("put", d.key("shop"), value)
		d.do("lock", d.key("search.job"), 240)
		d.do("hold", d.key("search.svc"), "up", 240)
		d.awaitKeys(d.key("search.svc"), 1)
		d.do("delete", d.key("search.old"))
	}
}

// deletePrefix: each client deletes hundreds of keys, and no others.
func deletePrefix(t *testing.T, _ cluster, drivers []*driver) {
	const batches, size = 3, 100
	for _, d := range drivers {
		for b := range batches {
			keys := values{"kept": ""}
			for i := range size {
				keys[fmt.Sprintf("app.%d.%d *", b, i)] = ""
			}
			d.do("batch", keys)
		}
		deleted := result[int](d, "clear", "app.>")
		if left := result[values](d, "entries", ">"); deleted != batches*size || !maps.Equal(left, values{"kept": ""}) {
			t.Errorf("%s deleted %d keys, and left %v", d.language, deleted, left)
		}
	}
}

// history: each client sees every version with its author, including values that are too large for
// one response.
func history(t *testing.T, _ cluster, drivers []*driver) {
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	want := []version{{Op: "put", Revision: result[uint64](drivers[0], "put", "a/b c", "")}}
	for _, d := range drivers { // nine versions in all, and a key keeps ten
		value := strings.Repeat(string(d.language), 12_000)
		want = append(want, version{Op: "put", Value: value, Revision: result[uint64](d, "put", "a/b c", value)})
		want = append(want, version{Op: "delete", Revision: result[uint64](d, "delete", "a/b c")})
	}
	slices.Reverse(want)
	inGo := result[[]version](drivers[0], "history", "a/b c")
	for _, d := range drivers {
		got := result[[]version](d, "history", "a/b c")
		if !slices.EqualFunc(got, want, func(a, b version) bool { return a.Op == b.Op && a.Value == b.Value && a.Revision == b.Revision }) {
			t.Fatalf("%s returns %.20v; want %.20v", d.language, got, want)
		}
		for i, v := range got {
			if !strings.HasSuffix(v.Author, host) || v.Time.UnixMilli() != inGo[i].Time.UnixMilli() {
				t.Errorf("%s: revision %d is from %q at %v; want %s at %v", d.language, v.Revision, v.Author, v.Time, host, inGo[i].Time)
			}
		}
		d.fails("NotFound", "history", "missing")
		d.do("put", "session", "", longTTL)
		d.fails("Gone", "history", "session")
		d.do("put", "secret", "1")
		d.do("purge", "secret")
		if got := result[[]version](d, "history", "secret"); len(got) != 1 || got[0].Op != "purge" {
			t.Errorf("%s: the history after a purge is %v", d.language, got)
		}
	}
}
