package filesync

import (
	"os"
	"path/filepath"
	"time"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// A check of a private copy may hang, so it runs without the directory's lock, which the other
// targets there need. It locks its own target's [checkLock] instead. Otherwise a second sync of that
// target could write newer keys during the check, which the older ones would then replace.
// [checker.checkCopy] handles changes to the other targets.
//
// Nobody waits for a checkLock while holding the directory's lock, so the two cannot deadlock.

// lockTarget locks a directory once no other process is checking an update of file, or of the
// directory itself if file is empty.
func lockTarget(path, file string) (*atomicfile.Dir, error) {
	for {
		dir, err := atomicfile.Lock(path)
		if err != nil || !isBeingChecked(dir, file) {
			return dir, err
		}
		dir.Close()
		if check, err := atomicfile.Lock(dir.Path(sideName(checkLock, file))); err == nil { // otherwise the check has ended
			check.Close()
		}
	}
}

// isBeingChecked reports whether a process holds a target's [checkLock]. It removes that of a killed
// process, which may contain a copy of the files.
func isBeingChecked(dir *atomicfile.Dir, file string) bool {
	name := sideName(checkLock, file)
	info, err := dir.Lstat(name)
	if err != nil || !info.IsDir() {
		return false
	}
	check, err := dir.Open(name)
	if err != nil {
		return false
	}
	err = atomicfile.TryLock(check)
	check.Close()
	if err == atomicfile.ErrLocked {
		return true
	}
	if err == nil || time.Since(info.ModTime()) > time.Hour { // without locks, a recent one may be in use
		dir.RemoveAll(name)
		dir.Remove(filepath.Dir(name)) // fails if it holds other side files
	}
	return false
}

// holdCheckLock creates and locks a target's [checkLock]. The caller must hold the directory's lock,
// also when it calls release.
func holdCheckLock(dir *atomicfile.Dir, file string) (release func(), _ error) {
	name := sideName(checkLock, file)
	if err := dir.MakeSubdir(filepath.Dir(name)); err != nil {
		return nil, err
	}
	if err := dir.Mkdir(name, 0o755); err != nil && !os.IsExist(err) {
		return nil, err
	}
	check, err := dir.Open(name)
	if err != nil {
		return nil, err
	}
	check.Chmod(0o755)        // whatever the umask, because the next writer may be another user
	atomicfile.TryLock(check) // fails only where the directory cannot be locked either
	return func() {
		check.Close()
		atomicfile.RemoveNested(dir.Root, name) // if it stays, the next writer removes it
	}, nil
}
