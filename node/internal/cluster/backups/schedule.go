// Package backups takes a node's scheduled backups and deletes old ones.
//
// Each node with a backup directory makes sure that it holds a recent backup, so nodes with
// separate directories each keep a copy. Nodes that share a directory take turns: the first takes
// the backup, and the others find it. The leader goes last, because it is the busiest.
//
// Backups are ordered by revision, because the times in their names may come from a wrong clock.
package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/admin/archive"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

const (
	catchUpTimeout = 10 * time.Second // for catching up with the leader
	retryPause     = time.Minute      // maximum delay after a failure; also the minimum time allowed for a backup
	emptyPause     = time.Second      // delay before checking a new, empty cluster again
	turnPause      = 10 * time.Second // maximum delay between two nodes' turns
	hungTimeout    = time.Second      // how long Run waits for a hung disk once its context is done
	rounding       = time.Second      // the time in a name is rounded up by at most this
)

// Node is what a schedule needs from its node.
type Node interface {
	ID() string
	Leader() string
	MemberIDs() []string
	WaitReady(context.Context) error
	// Linearize waits until the node has applied every write that was acknowledged before the call.
	Linearize(context.Context) error
	// Capture returns the current state. It fails during a restore.
	Capture() (*fsm.Backup, error)
	// WriteBackup writes b to out, and stops early if the node closes.
	WriteBackup(ctx context.Context, b *fsm.Backup, out io.Writer) error
	// Reserve returns the data directory, or "", and the free space that its log and snapshots
	// need.
	Reserve() (dir string, bytes int64)
}

// Options configures a [Schedule].
type Options struct {
	Dir    archive.Dir
	Every  time.Duration // interval between backups
	Keep   int           // number of backups to keep
	Logger *slog.Logger
}

// Status describes the backups in the directory. Its fields are documented at node.Backups.
type Status struct {
	File  string
	Time  time.Time
	Saved time.Time
	Error string
}

// Schedule takes backups of a node. Any goroutine may call its methods.
type Schedule struct {
	node    Node
	machine *fsm.FSM
	options Options
	began   time.Time

	// Used only by rounds.
	scanned  time.Time      // the time of the last scan, or zero
	previous archive.Backup // the newest backup that it found, or zero

	mu    sync.Mutex
	state Status
	due   time.Time // like state.Saved, on the monotonic clock
}

// New returns a schedule for a node and its state machine. It does nothing until [Schedule.Run].
func New(node Node, machine *fsm.FSM, o Options) *Schedule {
	return &Schedule{node: node, machine: machine, options: o, began: time.Now()}
}

// Run takes backups until ctx is done.
func (s *Schedule) Run(ctx context.Context) {
	s.node.WaitReady(ctx) // if this fails, the first round reports why
	for ctx.Err() == nil {
		next, err := s.attempt(ctx, s.round)
		if ctx.Err() != nil {
			return
		}
		s.report(err)
		if err != nil {
			next = time.Now().Add(min(s.options.Every, retryPause))
		}
		timing.Sleep(ctx, time.Until(next))
	}
}

// attempt calls round. It reports a hung disk, and stops waiting for it once ctx is done.
func (s *Schedule) attempt(ctx context.Context, round func(context.Context) (time.Time, error)) (next time.Time, err error) {
	type result struct {
		next time.Time
		err  error
	}
	ended := make(chan result, 1)
	go func() {
		next, err := round(ctx)
		ended <- result{next, err}
	}()
	limit := max(s.options.Every, retryPause)
	for late := time.After(limit); ctx.Err() == nil; {
		select {
		case r := <-ended:
			return r.next, r.err
		case <-late:
			s.report(fmt.Errorf("a backup in %s is taking longer than %v; check whether its disk is hung", s.options.Dir.Path, limit))
		case <-ctx.Done():
		}
	}
	select {
	case <-ended:
	case <-time.After(hungTimeout):
		s.options.Logger.Warn("abandoned an unfinished backup because its disk is hung", "directory", s.options.Dir.Path)
	}
	return next, ctx.Err()
}

// round takes a backup if one is due, and returns when to check again.
func (s *Schedule) round(ctx context.Context) (next time.Time, err error) {
	if err := s.catchUp(ctx); err != nil { // a node that has just joined does not know its cluster yet
		return next, err
	}
	cluster, _ := s.machine.Cluster()
	if err := s.markAbandoned(ctx, cluster.ID); err != nil {
		return next, err
	}
	last, old, err := s.scan(cluster.ID)
	if turn := s.turn(); err == nil && turn > 0 && !time.Now().Before(s.Due()) {
		timing.Sleep(ctx, turn)
		last, old, err = s.scan(cluster.ID)
	}
	if err != nil {
		return next, DirError(s.options.Dir.Path, err)
	}
	if err = s.options.Dir.Remove(old); err != nil { // report this, but still take the backup
		err = DirError(s.options.Dir.Path, err)
	}
	if next = s.Due(); time.Now().Before(next) {
		return next, err
	}
	if err := s.catchUp(ctx); err != nil {
		return next, err
	}
	b, err := s.node.Capture()
	if err != nil {
		return next, err
	}
	now := time.Now()
	if s.isCurrent(last, now) {
		return s.Due(), nil
	}
	if last.Revision == 0 && b.Info().Keys == 0 { // an older cluster's keys may be about to be restored
		s.mu.Lock()
		defer s.mu.Unlock()
		s.state.Saved = now
		return now.Add(emptyPause), nil
	}
	if err := s.checkRoom(ctx, b); err != nil {
		return next, err
	}
	info := b.Info()
	made := archive.New(info.Cluster.ID, info.Revision, now)
	err = s.options.Dir.Add(made, func(out io.Writer) error { return s.node.WriteBackup(ctx, b, out) }, func(in io.Reader) error {
		if _, err := io.Copy(io.Discard, fsm.Checked(lifecycle.Reader(ctx, in))); err != nil {
			return err
		}
		if newest, _, err := s.scan(cluster.ID); err != nil || newest != last {
			return errors.Join(errNotFirst, err)
		}
		return nil
	})
	if err != nil && !errors.Is(err, errNotFirst) {
		return next, DirError(s.options.Dir.Path, err)
	}
	if err == nil {
		s.options.Logger.Info("took a backup", "file", filepath.Join(s.options.Dir.Path, made.Name()), "keys", b.Info().Keys)
	}
	return time.Now(), nil // the next round finds the new backup
}

var errNotFirst = errors.New("another node has already taken a backup")

// markAbandoned marks the backups from before the cluster's revision went backwards, as it does if
// its disks are rolled back. They are older than all others, even once the cluster has reached
// their revisions again. Their names then look like those from a fast clock, so the marks have to
// outlast a restart.
func (s *Schedule) markAbandoned(ctx context.Context, cluster string) error {
	all, _ := s.options.Dir.List(cluster) // scan reports the error
	ahead := func(b archive.Backup) bool { return !b.Abandoned && b.Revision > s.machine.Revision() }
	if !slices.ContainsFunc(all, ahead) {
		return nil
	}
	if err := s.catchUp(ctx); err != nil { // another node may have just taken it
		return err
	}
	for i, b := range all { // oldest first, so that an interrupted round leaves one that is still ahead
		if slices.ContainsFunc(all[i:], ahead) {
			if err := s.options.Dir.Abandon(b); err != nil {
				return DirError(s.options.Dir.Path, err)
			}
		}
	}
	return nil
}

// rank orders backups. It is 0 for an abandoned one, whose revision means nothing.
func rank(b archive.Backup) uint64 {
	if b.Abandoned {
		return 0
	}
	return b.Revision
}

// scan returns the newest backup, and the ones to remove: those beyond Options.Keep, and
// consecutive duplicates of one revision, which arise when two nodes find no backup at the same
// moment.
func (s *Schedule) scan(cluster string) (last archive.Backup, old []archive.Backup, err error) {
	all, err := s.options.Dir.List(cluster)
	if err != nil {
		return last, nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.scanned, s.previous = time.Now(), last }()
	if len(all) == 0 {
		s.state = Status{Saved: s.state.Saved, Error: s.state.Error}
		return last, nil, nil
	}
	var kept []archive.Backup
	for _, b := range all {
		if len(kept) > 0 && rank(kept[len(kept)-1]) == b.Revision && !b.Abandoned {
			old = append(old, b)
		} else {
			kept = append(kept, b)
		}
	}
	slices.SortStableFunc(kept, func(a, b archive.Backup) int { return cmp.Compare(rank(a), rank(b)) })
	last = kept[len(kept)-1]
	if name := last.Name(); name != s.state.File {
		s.state = Status{File: name, Time: last.Time, Error: s.state.Error}
		s.state.Saved, s.due = s.date(last)
	}
	return last, append(old, kept[:max(0, len(kept)-s.options.Keep)]...), nil
}

// date returns until when the newest backup includes every change, or zero if that is unknown, and
// when the next one is due.
func (s *Schedule) date(last archive.Backup) (saved, due time.Time) {
	now := time.Now()
	switch ahead := last.Time.Sub(now); {
	case ahead <= rounding:
		saved = now.Add(ahead) // on the monotonic clock
		return saved, saved.Add(s.options.Every)
	case !s.scanned.IsZero() && rank(last) > rank(s.previous): // a node with a faster clock has taken it since the last scan
		return s.scanned, now.Add(rounding + s.options.Every)
	case ahead <= s.options.Every && (!last.Abandoned || s.options.Keep == 1):
		// The clocks may only differ, or the next backup would replace the only copy of writes that
		// a rollback lost.
		return time.Time{}, now.Add(s.options.Every)
	}
	return time.Time{}, now
}

// Due returns when the next backup is due.
func (s *Schedule) Due() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state.File == "" {
		return time.Time{}
	}
	return s.due
}

// turn returns how long this node waits for the nodes ahead of it to take a backup that is due.
func (s *Schedule) turn() time.Duration {
	id, leader, before := s.node.ID(), s.node.Leader(), 0
	for _, other := range s.node.MemberIDs() {
		if other != id && other != leader && (other < id || leader == id) {
			before++
		}
	}
	return time.Duration(before) * min(s.options.Every/10, turnPause)
}

// catchUp waits until the state includes every write that was acknowledged before the call, on any
// node.
func (s *Schedule) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if err := s.node.Linearize(ctx); err != nil {
		return fmt.Errorf("the state of this node may not be current: %w; watchcast backup --stale saves it anyway", err)
	}
	return nil
}

// isCurrent reports whether no key has changed since the newest backup. now is when the state was
// current.
func (s *Schedule) isCurrent(last archive.Backup, now time.Time) bool {
	everything, err := fanout.PatternFilter(">")
	if err != nil || rank(last) == 0 {
		return false
	}
	changes, err := s.machine.Since(everything, last.Revision)
	if err != nil {
		return false
	}
	for range changes.All() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state.Saved, s.due = now, now.Add(s.options.Every)
	return true
}

// report records the result of an attempt. It logs only the first of consecutive failures.
func (s *Schedule) report(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	failed := s.state.Error != ""
	s.state.Error = ""
	switch {
	case err != nil:
		s.state.Error = err.Error()
		if !failed {
			s.options.Logger.Warn("backup failed; retrying", "error", err)
		}
	case failed:
		s.options.Logger.Info("backups are succeeding again", "directory", s.options.Dir.Path)
	}
}

// Status returns what the node knows about its backups, or nil if it takes none.
func (s *Schedule) Status() *Status {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	state, now := s.state, time.Now()
	if corrected := now.Round(0).Add(-now.Sub(state.Saved)); state.Saved.Sub(corrected) > rounding { // the clock was set back
		state.Saved = corrected
	}
	state.Saved = state.Saved.UTC()
	return &state
}

// Failing reports whether the last attempt failed, or none has succeeded for two intervals.
func (s *Schedule) Failing(now time.Time) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	saved := s.state.Saved
	if saved.Before(s.began) {
		saved = s.began
	}
	return s.state.Error != "" || now.Sub(saved) > 2*s.options.Every+retryPause
}

// checkRoom rejects a backup that would fill the disk, because a node shuts down when its data
// directory is full.
func (s *Schedule) checkRoom(ctx context.Context, b *fsm.Backup) error {
	free, err := datadir.FreeSpace(s.options.Dir.Path)
	if err != nil {
		return nil // the platform does not report free space
	}
	var size counter
	if err := s.node.WriteBackup(ctx, b, &size); err != nil {
		return err
	}
	needs, of := float64(size), ""
	if dir, reserve := s.node.Reserve(); dir != "" && datadir.SameDisk(s.options.Dir.Path, dir) {
		needs, of = needs+float64(reserve), ", including room for the node's log and snapshots"
	}
	if free < needs {
		return fmt.Errorf("the disk of %s has %s free, but a backup needs %s%s; free up space, or keep fewer backups",
			s.options.Dir.Path, formatSize(free), formatSize(needs), of)
	}
	return nil
}

func formatSize(bytes float64) string {
	if bytes < 1e6 {
		return fmt.Sprintf("%.0f kB", bytes/1e3)
	}
	return fmt.Sprintf("%.0f MB", bytes/1e6)
}

// counter counts the bytes that are written to it.
type counter int64

func (c *counter) Write(b []byte) (int, error) {
	*c += counter(len(b))
	return len(b), nil
}

// DirError adds a remedy to a file system error about a backup directory.
func DirError(dir string, err error) error {
	remedy := datadir.Remedy(err)
	if errors.Is(err, fs.ErrNotExist) {
		remedy = "create the directory, or mount its disk"
	}
	return fmt.Errorf("cannot keep backups in %s: %w; %s", dir, err, remedy)
}
