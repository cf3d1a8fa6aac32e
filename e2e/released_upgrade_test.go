//go:build released

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// releasedFormat is the latest log format of the previous release.
const releasedFormat = fsm.ResumeFormat

// steadyLeader lets the chosen node stay the leader on a busy host.
const steadyLeader = "--election-timeout=3s"

func (m *machines) makeLeader(i int) {
	m.t.Helper()
	id := fmt.Sprint("n", i+1)
	eventually(m.t, id+" is the leader", func() bool {
		return proctest.Run(exec.Command(filepath.Join(bin, "watchcast"), "transfer", id, "--http", m.HTTP[i])) == nil
	})
}

// format returns the log format of node i, or 0 if it does not respond.
func (m *machines) format(i int) int {
	var status struct{ Format int }
	out, _ := proctest.CombinedOutput(exec.Command(filepath.Join(bin, "watchcast"), "status", "--json", "--http", m.HTTP[i]))
	json.Unmarshal(out, &status)
	return status.Format
}

// TestRollingUpgrade upgrades the nodes of the previous release, rolls them back, and upgrades them
// again. No write that a client makes in the meantime is lost or applied twice, and both a subscriber
// of the release and a mirror of this version show each of them. Clients of both versions keep their
// locks.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	m, previous, current := newMachines(t), released(t, "node"), filepath.Join(bin, "node")
	var nodes []node
	for i := range 3 {
		nodes = append(nodes, m.start(previous, i))
	}
	for i := range nodes {
		m.awaitReady(i)
		eventually(t, fmt.Sprintf("n%d has the release's format", i+1), func() bool { return m.format(i) == releasedFormat })
	}
	all := m.all()
	mustMatch(t, "a key with a TTL", all.nats("req", "kv.put.lease", "x", "-H", "Kv-TTL:1h"), `Watch-Rev`)
	w := startWriter(t, all)
	w.goesOn(5)
	sub := all.watching("held", released(t, "subscriber"), "-s", all.url, "--state", "--json", "e2e.>", "held")
	client := all.client()
	mirror, err := client.Mirror(t.Context(), "e2e.>")
	if err != nil {
		t.Fatal(err)
	}
	theirs := start(t, released(t, "watchcast"), "lock", "theirs", "--ttl", "40s", "--server", all.url, "--", "sh", "-c", "echo running; exec sleep 3600")
	theirs.waitFor("running")
	ours, err := lock.Acquire(t.Context(), client, "ours", 40*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer ours.Release()
	wantCounted := startCounter(t, client)
	for _, program := range []string{current, previous, current} {
		for i := range nodes {
			if format := m.format(i); format != releasedFormat {
				t.Fatalf("n%d has format %d, but the previous release needs %d", i+1, format, releasedFormat)
			}
			if _, err := client.Put(t.Context(), "e2e.typed", []byte("8080"), nats.WithType(nats.TypeString)); err != nil {
				t.Errorf("a put with a type: %v", err)
			}
			if code := nodes[i].stop(); code != 0 {
				t.Errorf("n%d exits with code %d", i+1, code)
			}
			nodes[i] = m.start(program, i)
			m.awaitReady(i)
			if i < len(nodes)-1 { // so that both versions lead
				m.makeLeader(i)
			}
			w.goesOn(5)
			if err := client.Renew(t.Context(), "lease", time.Hour); err != nil {
				t.Errorf("a renewal after n%d has started %s: %v", i+1, program, err)
			}
			eventually(t, "all members agree", func() bool {
				out, _ := proctest.CombinedOutput(exec.Command(filepath.Join(bin, "watchcast"), "compare", "--http", m.HTTP[i]))
				return strings.Contains(string(out), "All 3 members agree")
			})
		}
	}
	w.goesOn(5)
	wantCounted()
	for _, name := range []string{"ours", "theirs"} {
		if _, err := lock.TryAcquire(t.Context(), client, name, nil, time.Minute); !errors.Is(err, lock.ErrHeld) {
			t.Errorf("TryAcquire(%q) = %v after the upgrade, want ErrHeld", name, err)
		}
	}
	if err := context.Cause(ours.Context()); err != nil {
		t.Errorf("this version's client has lost its lock: %v", err)
	}
	w.end()
	want := w.acknowledged()
	want["e2e.typed"] = "8080"
	eventually(t, "the subscriber and the mirror show every acknowledged write", func() bool {
		got := shown(sub.output())
		for key, value := range want {
			if mirrored, _ := mirror.State().Get(key); got[key] != value || string(mirrored) != value {
				return false
			}
		}
		return true
	})
	all.wantKeys(want)
}

// startCounter keeps appending a byte to a key. The result stops that, and checks that each call has
// succeeded and taken effect once.
func startCounter(t *testing.T, client *nats.Client) (wantCounted func()) {
	var stop atomic.Bool
	var counting sync.WaitGroup
	calls := 0
	counting.Go(func() {
		for ; !stop.Load(); calls++ {
			if _, err := client.Update(t.Context(), "counter", func(old []byte) ([]byte, error) { return append(old, '.'), nil }); err != nil {
				t.Errorf("update %d: %v", calls, err)
				return
			}
		}
	})
	t.Cleanup(counting.Wait)
	return func() {
		stop.Store(true)
		counting.Wait()
		if e, err := client.Get(t.Context(), "counter"); err != nil || len(e.Value) != calls {
			t.Errorf("the counter is at %d (%v) after %d updates", len(e.Value), err, calls)
		}
	}
}

// wantKeys checks the values of the writer's keys.
func (n node) wantKeys(acknowledged map[string]string) {
	n.t.Helper()
	client := n.client()
	for key, value := range acknowledged {
		if e, err := client.Get(n.t.Context(), key); err != nil || string(e.Value) != value {
			n.t.Errorf("%s is %q (%v) after the upgrade, but %q was acknowledged", key, e.Value, err, value)
		}
	}
}

// TestSimultaneousUpgradesTakeTurns: three hosts with the previous release are upgraded
// simultaneously while a client writes. Each gets the new binary, but never two at a time.
func TestSimultaneousUpgradesTakeTurns(t *testing.T) {
	t.Parallel()
	m := newMachines(t)
	var nodes []node
	for i := range 3 {
		nodes = append(nodes, m.start(released(t, "node"), i))
	}
	for i := range 3 {
		m.awaitReady(i)
	}
	// Each host's command signals that its node may stop, and waits until the test has replaced it.
	dir := t.TempDir()
	file := func(name string, i int) string { return filepath.Join(dir, fmt.Sprint(name, i)) }
	exists := func(path string) bool { _, err := os.Stat(path); return err == nil }
	var commands []*process
	for i := range 3 {
		commands = append(commands, start(t, filepath.Join(bin, "watchcast"), "restart", "--http", m.HTTP[i], "--",
			"sh", "-c", `touch "$0"; until [ -e "$1" ]; do sleep 0.05; done`, file("ends", i), file("replaced", i)))
	}
	w := startWriter(t, m.all())
	w.goesOn(5)
	for range nodes {
		i := -1
		eventually(t, "the next node may end", func() bool {
			for j := range nodes {
				if exists(file("ends", j)) && !exists(file("replaced", j)) {
					i = j
				}
			}
			return i >= 0
		})
		nodes[i].stop()
		w.goesOn(5)
		nodes[i] = m.start(filepath.Join(bin, "node"), i)
		m.awaitReady(i)
		for j := range nodes {
			if j != i && exists(file("ends", j)) && !exists(file("replaced", j)) {
				t.Errorf("n%d may end while n%d restarts", j+1, i+1)
			}
		}
		if err := os.WriteFile(file("replaced", i), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for i, c := range commands {
		if code := c.exit(); code != 0 {
			t.Errorf("the command for n%d ends with code %d: %s", i+1, code, c.output())
		}
	}
	w.end()
	m.all().wantKeys(w.acknowledged())
}
