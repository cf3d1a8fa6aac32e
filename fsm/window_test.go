package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/kv/writewindow"
)

func (c Command) within(first, until time.Duration) Command {
	c.Window = writewindow.Window{Until: until, First: first}
	return c
}

func (c Command) inEpoch(epoch uint64) Command {
	c.Window.Epoch = epoch
	return c
}

func (c Command) keepingTTL() Command {
	c.KeepTTL = true
	return c
}

func renewalsOf(renewals ...Command) Command { return Command{Op: CommandRenewals, Batch: renewals} }

// newWindowMachine returns a new cluster in WindowFormat that keeps so many request IDs and
// tombstones.
func newWindowMachine(t tester, keep int) *machine {
	m := newMachine(t, keep)
	m.do(Command{Op: CommandInit, Cluster: testCluster, Format: WindowFormat})
	return m
}

// reload replaces the state with its own snapshot, as a restart does.
func (m *machine) reload(t tester) {
	t.Helper()
	snapshot := snapshotOf(t, m.FSM)
	if err := restore(m.FSM, snapshot); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(snapshotOf(t, m.FSM), snapshot) {
		t.Fatal("the state differs after loading its snapshot")
	}
}

// restoreBackup restores b at the next revision.
func (m *machine) restoreBackup(t tester, b *Backup) {
	t.Helper()
	m.last++
	if err := errors.Join(b.MoveTo(testCluster, m.last), restore(m.FSM, backupOf(t, b))); err != nil {
		t.Fatal(err)
	}
}

func (m *machine) wantResult(t tester, what string, c Command, want error) Result {
	t.Helper()
	r := m.do(c)
	if !errors.Is(r.Err, want) {
		t.Fatalf("%s returned %v, want %v", what, r.Err, want)
	}
	return r
}

// TestAttemptFailsAfterItsDeadline: that includes an attempt that was stamped in time, and then
// overtaken on its way into the log.
func TestAttemptFailsAfterItsDeadline(t *testing.T) {
	for name, c := range map[string]Command{
		"put":     put("k", "late"),
		"delete":  del("k"),
		"batch":   batchOf(put("k", "late")),
		"renewal": renew("k", time.Hour),
	} {
		for _, id := range []string{"", "id"} {
			m := newWindowMachine(t, 8)
			later := m.wantResult(t, "the later put", put("k", "later").when(100), nil)
			m.wantResult(t, "an overtaken "+name, c.id(id).within(1, 100).when(50), writewindow.ErrLate)
			m.wantResult(t, "a delayed "+name, c.id(id).within(1, 150).when(200), writewindow.ErrLate)
			if e, err := m.Get("k"); err != nil || e.Revision != later.Revision || e.Expires != 0 {
				t.Fatalf("after a late %s, the key is %+v, %v", name, e, err)
			}
			m.wantResult(t, "a retry of the "+name, c.id(id).within(1, 201).when(200), nil)
		}
	}
}

func TestKnownRequestGetsItsResultOutsideItsWindow(t *testing.T) {
	m := newWindowMachine(t, 8)
	first := m.wantResult(t, "the first attempt", put("k", "v").id("id").within(1, 20).when(10), nil)
	if retry := m.do(put("k", "v").id("id").within(1, 30).when(40)); retry != first {
		t.Errorf("the retry returned %+v, want %+v", retry, first)
	}
}

// TestForgottenRequestIsNotAppliedAgain: whether its ID was pushed out or has expired, and also on a
// replica that starts from a snapshot.
func TestForgottenRequestIsNotAppliedAgain(t *testing.T) {
	const keep, forever = 3, time.Hour
	for name, forget := range map[string]func(*machine){
		"pushed out": func(m *machine) {
			for i := range keep {
				m.do(put("other", "").id(fmt.Sprint(i)).when(20))
			}
		},
		"expired": func(m *machine) { m.do(expire().when(10 + RequestLifetime)) },
	} {
		t.Run(name, func(t *testing.T) {
			m := newWindowMachine(t, keep)
			write := put("k", "v").id("id").within(10, forever)
			m.wantResult(t, "the first attempt", write.when(10), nil)
			m.reload(t)
			forget(m)
			m.wantResult(t, "a retry", write.when(30), writewindow.ErrForgotten)
			m.reload(t)
			m.wantResult(t, "a retry after a restart", write.when(30), writewindow.ErrForgotten)

			m.wantResult(t, "a write from after the forgotten one", put("k", "v").id("new").within(11, forever).when(30), nil)
		})
	}
}

// TestRequestAtTimeZeroCanBeForgotten: its time must not be mistaken for the absence of a mark.
func TestRequestAtTimeZeroCanBeForgotten(t *testing.T) {
	m := newWindowMachine(t, 1)
	write := put("k", "v").id("id").within(writewindow.Earliest, 99).when(0)
	m.wantResult(t, "the first attempt", write, nil)
	m.do(put("other", "").id("other").when(0))
	m.reload(t)
	m.wantResult(t, "a retry", write, writewindow.ErrForgotten)
}

// TestUpgradeStartsWithoutAMark: a replica that has loaded an older snapshot could not know it.
func TestUpgradeStartsWithoutAMark(t *testing.T) {
	m := newMachine(t, 1)
	m.do(Command{Op: CommandInit, Cluster: testCluster, Format: LargeBatchFormat})
	m.do(put("a", "").id("a").when(10))
	m.do(put("b", "").id("b").when(20))
	m.do(Command{Op: CommandUpgrade, Format: WindowFormat})
	m.wantResult(t, "a write", put("k", "v").id("id").within(1, 99).when(30), nil)
}

// TestRestoreBeginsAnEpoch: no window from before it holds, and the backup's requests and times,
// which may be another cluster's, do not count.
func TestRestoreBeginsAnEpoch(t *testing.T) {
	m := newWindowMachine(t, 1)
	m.do(put("k", "v").id("forgotten").when(10))
	m.do(put("k", "v").id("kept").when(20))
	m.restoreBackup(t, m.Backup())
	epoch := m.Epoch()
	if epoch != m.last {
		t.Fatalf("the epoch is %d, want %d", epoch, m.last)
	}
	m.wantResult(t, "an earlier write", put("k", "v").within(25, 99).when(30), writewindow.ErrLate)
	m.wantResult(t, "an earlier request", put("k", "v").id("kept").within(25, 99).when(30), writewindow.ErrForgotten)
	retry := put("k", "v").id("id").when(30)
	retry.Window = writewindow.Window{Epoch: epoch, Until: 99}
	m.wantResult(t, "a retry with a new deadline", retry, writewindow.ErrForgotten)
	m.wantResult(t, "a new write", put("k", "v").id("id").within(1, 99).inEpoch(epoch).when(30), nil)
}

// TestRenewalsOfOneEntryAreSeparate: each takes effect once, within its own window.
func TestRenewalsOfOneEntryAreSeparate(t *testing.T) {
	m := newWindowMachine(t, 8)
	for _, key := range []string{"a", "b", "late"} {
		m.do(put(key, "").ttl(50).when(0))
	}
	a := renew("a", 100).id("a").within(1, 99)
	r := m.do(renewalsOf(a, renew("missing", 100).id("m"), renew("late", 100).id("l").within(1, 10), renew("b", 100).id("b")).when(10))
	separate, ok := errors.AsType[*kverr.Separate](r.Err)
	if !ok {
		t.Fatalf("the entry returned %v, want an error for each renewal", r.Err)
	}
	for i, want := range []error{nil, ErrNotFound, writewindow.ErrLate, nil} {
		if got := separate.Errs[i]; !errors.Is(got, want) {
			t.Errorf("renewal %d returned %v, want %v", i, got, want)
		}
	}
	m.reload(t)
	m.do(put("a", "permanent").when(20))
	m.wantResult(t, "a retry in a shared entry", renewalsOf(a).when(30), nil)
	m.wantResult(t, "a retry in its own entry", a.when(30), nil)
	for key, want := range map[string]time.Duration{"a": 0, "b": 110, "late": 50} {
		if e, _ := m.Get(key); e.Expires != want {
			t.Errorf("key %q expires at %d, want %d", key, e.Expires, want)
		}
	}
}

func TestWindowFormatIsRequired(t *testing.T) {
	m := newMachine(t, 8)
	m.do(Command{Op: CommandInit, Cluster: testCluster, Format: LargeBatchFormat})
	for _, c := range []Command{
		put("k", "").when(1), put("k", "").id("id").within(1, 9).when(1), put("k", "").keepingTTL(),
		batchOf(put("k", "").keepingTTL()), batchOf(unchanged("", 1)), renewalsOf(renew("k", 1)).when(1),
	} {
		m.wantResult(t, fmt.Sprintf("%+v", c), c, ErrOldFormat)
	}
	for i := range 9 { // nor may its snapshots record a forgotten request
		m.do(put("k", "").id(fmt.Sprint(i)).when(2))
	}
	m.reload(t)
}

func TestKeepTTLIsOnlyForPutsWithoutATTL(t *testing.T) {
	for _, c := range []Command{put("k", "").ttl(1), del("k"), renew("k", 1), batchOf(put("k", ""))} {
		if err := c.keepingTTL().Check(testCluster); !errors.Is(err, ErrBadTTL) && !errors.Is(err, ErrBadBatch) {
			t.Errorf("%+v with KeepTTL returned %v", c, err)
		}
	}
}
