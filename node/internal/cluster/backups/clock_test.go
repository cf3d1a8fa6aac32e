package backups

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/admin/archive"
)

const testCluster = "6b3f1c2e"

// site is a state machine and a backup directory, for schedules on a simulated clock.
type site struct {
	*fsm.FSM
	t   *testing.T
	dir string
}

// simulate runs test with a site at revision 100, half a second after a full one.
func simulate(t *testing.T, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Second / 2)
		s := &site{fsm.New(fsm.Options{}), t, t.TempDir()}
		s.Apply(&raft.Log{Index: 99, Data: fsm.Command{Op: fsm.CommandInit, Cluster: fsm.Cluster{ID: testCluster, MaxValueBytes: 1}}.Append(nil)})
		s.change()
		test(t, s)
	})
}

func (s *site) change() {
	s.Apply(&raft.Log{Index: s.Revision() + 1, Data: fsm.Command{Op: fsm.CommandPut, Key: "k"}.Append(nil)})
}

// plant creates a backup that is dated this far ahead.
func (s *site) plant(revision uint64, ahead time.Duration) {
	b := archive.New(testCluster, revision, time.Now().Add(ahead))
	if err := os.WriteFile(filepath.Join(s.dir, b.Name()), nil, 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// revisions returns those of the backups, sorted.
func (s *site) revisions() (revisions []uint64) {
	all, _ := archive.Dir{Path: s.dir}.List(testCluster)
	for _, b := range all {
		revisions = append(revisions, b.Revision)
	}
	slices.Sort(revisions)
	return revisions
}

func (s *site) want(revisions ...uint64) {
	s.t.Helper()
	if got := s.revisions(); !slices.Equal(got, revisions) {
		s.t.Fatalf("the backups have the revisions %v, want %v", got, revisions)
	}
}

// start runs the hourly schedule of the member a, b or c until its turn has passed.
func (s *site) start(id string, keep int) (_ *Schedule, stop func()) {
	o := Options{Dir: archive.Dir{Path: s.dir, Node: id}, Every: time.Hour, Keep: keep, Logger: slog.New(slog.DiscardHandler)}
	schedule := New(member{s.FSM, id}, s.FSM, o)
	ctx, stop := context.WithCancel(s.t.Context())
	go schedule.Run(ctx)
	time.Sleep(time.Minute)
	return schedule, stop
}

type member struct {
	*fsm.FSM
	id string
}

func (m member) ID() string                    { return m.id }
func (member) Leader() string                  { return "c" }
func (member) MemberIDs() []string             { return []string{"a", "b", "c"} }
func (member) WaitReady(context.Context) error { return nil }
func (member) Linearize(context.Context) error { return nil }
func (member) Reserve() (string, int64)        { return "", 0 }
func (m member) Capture() (*fsm.Backup, error) { return m.Backup(), nil }

func (member) WriteBackup(_ context.Context, b *fsm.Backup, out io.Writer) error {
	_, err := b.WriteTo(out)
	return err
}

// TestBackupsAfterAFastClock: files with future dates neither delay backups nor displace them, even
// across restarts.
func TestBackupsAfterAFastClock(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		for i := range 4 {
			s.plant(uint64(96+i), time.Duration(i+1)*time.Hour)
		}
		for r := uint64(100); r < 106; r++ {
			schedule, stop := s.start("a", 4)
			s.want(r-3, r-2, r-1, r)
			status := schedule.Status()
			if b, _ := archive.Parse(status.File); b.Revision != r || status.Saved.After(time.Now()) {
				t.Fatalf("status at revision %d = %+v", r, status)
			}
			s.change()
			time.Sleep(time.Hour)
			stop()
		}
	})
}

// TestBackupDatedSlightlyAhead: another node may have just taken it, so a starting node waits one
// interval, but claims nothing.
func TestBackupDatedSlightlyAhead(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		s.plant(99, 30*time.Minute)
		schedule, _ := s.start("a", 4)
		s.want(99)
		if status := schedule.Status(); !status.Saved.IsZero() {
			t.Errorf("status = %+v, although the backup lacks a change", status)
		}
		time.Sleep(time.Hour)
		s.want(99, 100)
	})
}

// TestSharedDirectoryWithDifferentClocks: nodes leave the backups to one whose clock is ahead, and
// take over when it stops.
func TestSharedDirectoryWithDifferentClocks(t *testing.T) {
	t.Parallel()
	for _, ahead := range []time.Duration{0, 5 * time.Second, 30 * time.Minute, 24 * time.Hour} {
		simulate(t, func(t *testing.T, s *site) {
			s.plant(100, 0)
			s.start("b", 72)
			s.start("c", 72)
			for minute := 3; minute < 8*60+30; minute++ {
				time.Sleep(time.Minute)
				if minute%60 == 0 && minute <= 4*60 {
					s.plant(s.Revision(), ahead)
				}
				s.change()
			}
			if got := s.revisions(); len(got) != 9 {
				t.Errorf("with a clock %v ahead, the backups have the revisions %v; want nine, an hour apart", ahead, got)
			}
		})
	}
}

// TestBackupsAfterTheRevisionWentBack: after the disks were rolled back, higher or equal revisions
// are not newer.
func TestBackupsAfterTheRevisionWentBack(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		s.plant(100, -4*time.Hour)
		s.plant(101, -3*time.Hour)
		s.plant(500, -2*time.Hour)
		schedule, _ := s.start("a", 3)
		for _, want := range [][]uint64{{100, 101, 500}, {100, 101, 500}, {100, 101, 102}} {
			s.want(want...)
			if status := schedule.Status(); time.Since(status.Time) > time.Minute {
				t.Fatalf("status = %+v, want a new backup", status)
			}
			s.change()
			time.Sleep(time.Hour)
		}
	})
}

// TestRollbackTogetherWithTheClock: the backup that holds the lost writes outlasts the older ones.
// It does not postpone the next backup, even if it is less than an interval ahead.
func TestRollbackTogetherWithTheClock(t *testing.T) {
	t.Parallel()
	for _, ahead := range []time.Duration{2 * time.Hour, 30 * time.Minute} {
		simulate(t, func(t *testing.T, s *site) {
			s.plant(90, -3*time.Hour)
			s.plant(95, -2*time.Hour)
			s.plant(500, ahead)
			s.start("a", 3)
			s.want(95, 100, 500)
		})
	}
}

// TestRollbackWithOneBackup: the next backup replaces the only copy of the lost writes, so it is
// not taken early.
func TestRollbackWithOneBackup(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		s.plant(500, 30*time.Minute)
		s.start("a", 1)
		s.want(500)
		time.Sleep(time.Hour)
		s.want(100)
	})
}

// TestAbandonedBackupIsNoDuplicate: the cluster has reached its revision again, but with other
// writes.
func TestAbandonedBackupIsNoDuplicate(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		s.plant(100, time.Minute)
		s.plant(500, time.Hour)
		s.start("a", 5)
		s.want(100, 100, 500)
	})
}

// TestAbandonedBackupsAfterARestart: once the cluster has reached their revisions again, they must
// not pass for current ones.
func TestAbandonedBackupsAfterARestart(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		s.plant(101, -2*time.Hour)
		schedule, stop := s.start("a", 3)
		s.change()
		time.Sleep(time.Hour)
		stop()
		newest := schedule.Status().File

		schedule, _ = s.start("a", 3)
		if got := schedule.Status().File; got != newest {
			t.Errorf("the newest backup is %s, want %s", got, newest)
		}
		s.want(100, 101, 101)
		s.change()
		time.Sleep(time.Hour)
		s.want(100, 101, 102)
		if files, _ := os.ReadDir(s.dir); len(files) != 3 {
			t.Errorf("the directory holds %v, want only the backups", files)
		}
	})
}

// TestStatusOfABackupFromAFasterClock: another node may have taken it at any time since the last
// scan.
func TestStatusOfABackupFromAFasterClock(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		schedule, _ := s.start("b", 72)
		for range 4 {
			s.change()
			s.plant(s.Revision(), 24*time.Hour)
			taken := time.Now()
			for range 60 {
				time.Sleep(time.Minute)
				s.change()
				if status, failing := schedule.Status(), schedule.Failing(time.Now()); status.Saved.After(taken) || failing {
					t.Fatalf("status = %+v, failing: %v; the last backup was taken at %v", status, failing, taken)
				}
			}
		}
	})
}

// TestUnmarkedBackupsFromBeforeARollback: older releases left no marks, and a revision that recurs
// later is no duplicate.
func TestUnmarkedBackupsFromBeforeARollback(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T, s *site) {
		s.plant(100, -3*time.Hour)
		s.plant(99, -2*time.Hour)
		s.plant(100, -time.Minute)
		schedule, _ := s.start("a", 3)
		s.want(99, 100, 100)
		if status := schedule.Status(); time.Since(status.Time) > time.Hour {
			t.Errorf("status = %+v, want the latest backup", status)
		}
	})
}

// TestClockIsSetBackWhileRunning: the status uses the corrected clock, and an overdue backup is
// still noticed.
func TestClockIsSetBackWhileRunning(t *testing.T) {
	t.Parallel()
	s := New(nil, nil, Options{Every: time.Hour})
	saved, _ := s.date(archive.Backup{Time: time.Now().Round(0)})
	s.state.Saved = saved.Add(24 * time.Hour)
	// A test cannot set the clock, so move only the monotonic reading back.
	(*[2]time.Duration)(unsafe.Pointer(&s.state.Saved))[1] -= 24 * time.Hour
	if !s.state.Saved.Equal(saved) {
		t.Fatal("the time has no monotonic reading in its second word")
	}
	if got := s.Status().Saved; got.Sub(saved).Abs() > time.Hour {
		t.Errorf("saved = %v, want %v", got, saved)
	}
	if !s.Failing(saved.Add(3 * time.Hour)) {
		t.Error("the schedule is not failing after three intervals")
	}
}
