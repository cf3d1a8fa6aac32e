package filesync

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// repairWindow is how long after its repair another change of a file counts as deliberate.
const repairWindow = 10 * time.Minute

// repairer decides which drifted files are restored, and restores them with the access that they
// had.
//
// A repair guesses that the change was a mistake. But an operator edits a file on purpose when the
// store is down, so nothing is repaired while the keys are stale. And a program, the check or the
// command may rewrite a file each time it is written, so a repair that did not last is not
// repeated. A wrong guess therefore costs one run of the command. A missing file is restored every
// time, but then without the check and the command, which may be what removes it.
type repairer struct {
	stale  func() bool
	warn   func(format string, args ...any)
	always bool   // there is no command or check that a repair could run in a loop
	claim  *claim // nil with --once

	access map[string]access // by file name, so that it still applies after a link has moved

	// The keys are paths.
	repaired map[string]time.Time
	left     map[string]bool // until the file should have other content, or is intact again

	lastAccess    *atomicfile.File // is shared by consecutive files, which saves memory in a large directory
	warnedStale   bool
	retrying      bool // a repair was logged, and has failed
	commandFailed bool // so it will run again
}

// access is the mode, owner and ACL that a file had when it was last seen.
type access struct {
	*atomicfile.File // without name and data
	stamp            stamp
}

func newRepairer(stale func() bool, warn func(format string, args ...any)) *repairer {
	return &repairer{
		stale: stale, warn: warn,
		access: make(map[string]access), repaired: make(map[string]time.Time), left: make(map[string]bool),
	}
}

// selectRepairs returns the drifted files that may be repaired now, and warns about the others
// once.
func (r *repairer) selectRepairs(drifted []string) (paths []string) {
	drifted = slices.DeleteFunc(drifted, func(path string) bool { return r.isLeft(path) })
	if r.stale() {
		if len(drifted) > 0 && !r.warnedStale {
			r.warnedStale = true
			r.warn("not restoring %s until the keys are up to date again; to keep the change, store it in the keys", firstOf(drifted))
		}
		return nil
	}
	r.warnedStale = false
	var again []string
	for _, path := range drifted {
		if r.isRepeated(path) && !isMissing(path) {
			r.left[path], again = true, append(again, path)
		} else {
			paths = append(paths, path)
		}
	}
	if len(again) > 0 {
		r.warn("leaving %s alone until its keys change, because something changed it again after it was restored; restart sync to restore it now", firstOf(again))
	}
	return paths
}

// isRepeated reports whether another repair of a file could run the check or the command in a loop.
func (r *repairer) isRepeated(path string) bool {
	at, ok := r.repaired[path]
	return ok && !r.always && time.Since(at) < repairWindow
}

func (r *repairer) isLeft(path string) bool { return r.left[path] && !isMissing(path) }

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// ignores reports whether drift of a file is known not to cause a repair.
func (r *repairer) ignores(path string) bool { return r.isLeft(path) || r.stale() }

// apply makes an update together with those repairs that are permitted. It returns the number of
// files that it has written.
func (r *repairer) apply(ctx context.Context, dir *atomicfile.Dir, c *checker, u update, repairs []atomicfile.File) (int, error) {
	var drifted []string
	for _, f := range repairs {
		drifted = append(drifted, dir.Path(f.Name))
	}
	drifted = r.selectRepairs(drifted)
	if len(drifted) > 0 {
		if rival := r.claim.take(dir, u.file); rival != nil {
			return 0, rival
		}
	}
	if len(drifted) > 0 && !r.retrying {
		r.warn("restoring %s, which something else has changed or deleted", firstOf(drifted))
	}
	r.retrying = len(drifted) > 0
	permitted, repeated := make(map[string]bool), len(u.write)+len(u.gone) == 0
	for _, path := range drifted {
		permitted[path], repeated = true, repeated && r.isRepeated(path)
	}
	if repeated { // the content has passed the check, and the command has seen it
		c, u.marks = nil, false
	}
	for _, f := range repairs {
		if permitted[dir.Path(f.Name)] {
			u.write = append(u.write, f)
		}
	}
	if len(u.write)+len(u.gone) == 0 {
		return 0, nil
	}
	for i, f := range u.write {
		if old := r.access[f.Name]; !r.recordAccess(dir, f.Name) && old.File != nil {
			u.write[i].Mode, u.write[i].ACL, u.write[i].Owner = old.Mode, old.ACL, override(assignableOwner(old.Owner), f.Owner)
			if u.private[f.Name] && old.Mode&worldReadable != 0 {
				u.write[i].Mode, u.write[i].ACL = f.Mode, nil
			}
		}
	}
	if err := u.checkPrivate(dir); err != nil {
		return 0, err
	}
	if err := c.apply(ctx, dir, u); err != nil {
		return 0, err
	}
	for _, f := range u.write {
		delete(r.left, dir.Path(f.Name))
	}
	r.retrying = false
	for _, path := range drifted {
		r.repaired[path] = time.Now()
	}
	for _, name := range u.gone {
		path := dir.Path(name)
		delete(r.access, name)
		delete(r.repaired, path)
		delete(r.left, path)
	}
	return len(u.write), nil
}

// intact reports whether a file is as wanted, and if so, records its access.
func (r *repairer) intact(dir *atomicfile.Dir, want atomicfile.File) bool {
	if !dir.Contains(want) {
		return false
	}
	r.recordAccess(dir, want.Name)
	delete(r.left, dir.Path(want.Name))
	return true
}

// recordAccess returns false if there is no such regular file.
func (r *repairer) recordAccess(dir *atomicfile.Dir, name string) bool {
	now := stampOf(dir.Path(name))
	if now == (stamp{}) {
		return false
	}
	if old, known := r.access[name]; known && old.stamp == now {
		return true
	}
	f, err := dir.Access(name)
	if err != nil {
		return false
	}
	if f.Name = ""; !reflect.DeepEqual(&f, r.lastAccess) {
		r.lastAccess = &f
	}
	r.access[name] = access{r.lastAccess, now}
	return true
}
