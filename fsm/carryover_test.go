package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

var today = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// recoverAt returns a cluster that was started from m's backup at a time.
func (m *machine) recoverAt(t tester, now time.Time) *machine {
	t.Helper()
	b := m.Backup()
	if err := b.MoveTo(testCluster, b.Horizon(now)+1); err != nil {
		t.Fatal(err)
	}
	b.SetRestoreTime(now)
	return loaded(t, b)
}

// restoreOver returns the state after m's backup has replaced live.
func (m *machine) restoreOver(t tester, live *machine, foreign bool, now time.Time) *machine {
	t.Helper()
	b, used := m.Backup(), max(m.last, live.last)
	if foreign {
		used = b.Renumber(max(used, b.Horizon(now)))
	}
	if err := b.MoveTo(testCluster, used+1); err != nil {
		t.Fatal(err)
	}
	b.SetRestoreTime(now)
	b.KeepLeases(live.Backup(), 0, foreign)
	return loaded(t, b)
}

func TestRecoveryJumpsWithAnyClock(t *testing.T) {
	first := withHistory(t, 10, 1000)
	clocks := []time.Time{{}, time.Unix(0, 0), today, today.Add(-time.Minute), today.AddDate(80, 0, 0), today.AddDate(7000, 0, 0)}
	for _, earlier := range clocks {
		lost := first.recoverAt(t, earlier)
		for _, now := range clocks {
			jump := uint64(1 << 32)
			if elapsed := now.Sub(earlier); elapsed >= 0 && !earlier.Before(today.Add(-time.Minute)) { // the clock bounds what the lost cluster can have written
				jump = min(jump, uint64(elapsed.Microseconds()))
			}
			if got := lost.recoverAt(t, now).last; got <= lost.last+jump || got > 1<<52+1<<34 {
				t.Errorf("after recoveries at %v and %v, revision %d follows %d; want a jump that stays far below 2^53", earlier, now, got, lost.last)
			}
		}
	}
}

// TestLaterRecoveryStartsHigher: a second recovery from one backup is above everything that the
// first has written since, even if the backup's revision is ahead of the clock.
func TestLaterRecoveryStartsHigher(t *testing.T) {
	m := withHistory(t, 10, 1000)
	for range 3 {
		first, second := m.recoverAt(t, today), m.recoverAt(t, today.Add(time.Second))
		if second.last < first.last+1_000_000 {
			t.Errorf("recoveries a second apart start at %d and %d; want a million revisions between them", first.last, second.last)
		}
		m = first
	}
}

func TestRecoveryFromAnOlderBackupStartsHigher(t *testing.T) {
	original := withHistory(t, 10, 1000)
	second := original.recoverAt(t, today).recoverAt(t, today.Add(time.Minute))
	if third := original.recoverAt(t, today.Add(2*time.Minute)); third.last < second.last+50_000_000 {
		t.Errorf("recoveries a minute apart start at %d and %d; want nearly 60 million revisions between them", second.last, third.last)
	}
}

// TestForeignRestoresStayBelow53Bits: two recovered clusters restore each other's backup every day.
func TestForeignRestoresStayBelow53Bits(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	a := withHistory(t, 10, 1000)
	a.must(t, put("oldest", "v"))
	a, b := a.recoverAt(t, today), a.recoverAt(t, today)
	for day := range 1000 {
		a.must(t, put("k", fmt.Sprint(day)))
		a, b = a.restoreOver(t, b, true, today.AddDate(0, 0, day)), a
	}
	if a.last > 1<<51 {
		t.Errorf("the revision is %d, want at most 2^51", a.last)
	}
}

// churn applies random writes to a few keys, and now and then a restore.
func (m *machine) churn(t *rapid.T, keys []string) *machine {
	for range rapid.IntRange(0, 25).Draw(t, "steps") {
		key, now := rapid.SampledFrom(keys).Draw(t, "key"), m.Time()+time.Second
		set := put(key, fmt.Sprint(m.last%1000))
		c := rapid.SampledFrom([]Command{set, set, put(key, "x"), del(key), purge(key), set.ttl(time.Minute), renew(key, time.Hour), expire()}).Draw(t, "op")
		m.do(c.when(now))
		if rapid.IntRange(0, 20).Draw(t, "restore") == 20 {
			m = m.restoredAt(t, m.last+3)
		}
	}
	return m
}

// TestRestoreCarriesOverLeases merges random states. The result must be a valid snapshot, also after
// further writes.
func TestRestoreCarriesOverLeases(t *testing.T) {
	keys := []string{"a.1", "a.2", "b.1", "c"}
	rapid.Check(t, func(t *rapid.T) {
		budget := rapid.SampledFrom([]int64{700, 1 << 20}).Draw(t, "budget")
		source, live := withHistory(t, 3, budget).churn(t, keys), withHistory(t, 3, budget).churn(t, keys)
		foreign, before := rapid.Bool().Draw(t, "foreign"), snapshotOf(t, source.FSM)
		m := source.restoreOver(t, live, foreign, today)
		if !bytes.Equal(snapshotOf(t, source.FSM), before) {
			t.Fatal("the restore has changed the state that the backup was taken from")
		}
		for _, key := range keys {
			want, _ := live.Get(key)
			remaining, renumbered := want.Expires-live.Time(), false
			if want.Expires == 0 {
				want, _ = source.Get(key)
				remaining, renumbered = max(1, want.Expires-source.Time()), foreign
				if want.Expires != 0 && !foreign {
					want = Entry{}
				}
			}
			got, _ := m.Get(key)
			switch {
			case got.Key != want.Key || !bytes.Equal(got.Value, want.Value) || got.permanent() != want.permanent():
				t.Fatalf("the key is %+v, want %+v", got, want)
			case want.Key == "":
			case renumbered && got.Revision <= max(live.last, source.last+1<<32), !renumbered && got.Revision != want.Revision:
				t.Fatalf("%s went from revision %d to %d; want a new one: %v", key, want.Revision, got.Revision, renumbered)
			case want.Expires != 0 && got.Expires-m.Time() != remaining:
				t.Fatalf("%s expires in %v, want %v", key, got.Expires-m.Time(), remaining)
			}
		}
		m.churn(t, keys).reloaded(t)
	})
}

// TestRenumberingKeepsTheHistory: each version is found at its new revision, and no earlier revision
// is mistaken for a state of the backup.
func TestRenumberingKeepsTheHistory(t *testing.T) {
	keys := []string{"a.1", "a.2", "b.1", "c"}
	rapid.Check(t, func(t *rapid.T) {
		source := withHistory(t, 3, rapid.SampledFrom([]int64{700, 1 << 20}).Draw(t, "budget")).churn(t, keys)
		m := source.restoreOver(t, withHistory(t, 3, 700), true, today)
		for _, key := range keys {
			old, _ := source.History(key)
			moved, _ := m.History(key)
			if len(moved) != len(old) {
				t.Fatalf("%s has %d versions, want %d", key, len(moved), len(old))
			}
			for i := range old {
				for _, other := range keys {
					want, wantErr := source.GetAt(other, old[i].Revision)
					got, err := m.GetAt(other, moved[i].Revision)
					if !bytes.Equal(got.Value, want.Value) || !got.Time.Equal(want.Time) || errors.Is(err, ErrNoHistory) != errors.Is(wantErr, ErrNoHistory) {
						t.Fatalf("%s at the former revision %d = %q, %v; want %q, %v", other, old[i].Revision, got.Value, err, want.Value, wantErr)
					}
				}
			}
			if _, err := m.GetAt(key, source.last); !errors.Is(err, ErrNoHistory) {
				t.Fatalf("GetAt a revision from before the restore = %v, want ErrNoHistory", err)
			}
		}
	})
}

func TestRestoreKeepsTheValueThatALeaseHides(t *testing.T) {
	source, live := withHistory(t, 10, 1000), withHistory(t, 10, 1000)
	source.must(t, put("k", "saved"))
	live.must(t, put("k", "held").ttl(time.Minute).when(0))
	wantHistory(t, source.restoreOver(t, live, false, timeAt(3)).FSM, "k", "3:ttl 2:put:saved")
}
