package filesync

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// claim makes one running sync the writer of a target, so that two cannot undo each other's files
// forever. It is a lock on a side file, which therefore ends with its process. A nil claim, that of
// --once, neither takes the lock nor yields to it.
type claim struct {
	arguments string // that decide the content, such as the patterns and the template
	source    string // what this process renders: the arguments, and the cluster if it is known

	file *os.File // locked; nil unless this process is the writer
	dir  string
	name string
}

func newClaim(arguments string) *claim { return &claim{arguments: arguments, source: arguments} }

const maxSourceBytes = 64 << 10

// rivalError means that another running sync is the writer of a target.
type rivalError struct{ path, source string }

func (e rivalError) Error() string {
	return fmt.Sprintf("another watchcast sync (%s) writes %s; stop one of them, or give each its own target", e.source, e.path)
}

// isTwin reports whether a rival writes the same content, as in an overlapping restart.
func (c *claim) isTwin(rival *rivalError) bool { return rival.source == c.source }

// setCluster records where the keys come from. Call it just before take, which writes the side file
// again if that has changed.
func (c *claim) setCluster(id string) {
	if c == nil {
		return
	}
	source := c.arguments
	if id != "" {
		source += ", from cluster " + clusterid.At(0, id).Cluster
	}
	if source != c.source {
		c.release()
		c.source = source
	}
}

// take makes this process the writer of file, or of dir if file is empty. If another one is, it
// returns that rival. Where the side file cannot be created or locked, there is never a rival.
func (c *claim) take(dir *atomicfile.Dir, file string) *rivalError {
	if c == nil {
		return nil
	}
	name := sideName(writerLock, file)
	info, err := dir.Lstat(name)
	if c.file != nil && err == nil {
		if own, err := c.file.Stat(); err == nil && os.SameFile(own, info) {
			return nil
		}
	}
	c.release() // a link has moved, or the side file was deleted
	if err == nil && info.Mode().IsRegular() {
		if other, err := dir.Open(name); err == nil {
			defer other.Close()
			if atomicfile.TryLock(other) == atomicfile.ErrLocked {
				source, _ := io.ReadAll(io.LimitReader(other, maxSourceBytes)) // after an error, it passes for another source
				return &rivalError{dir.Path(file), string(source)}
			}
		}
	}
	dir.Remove(name) // of a killed process
	if dir.MakeSubdir(filepath.Dir(name)) != nil {
		return nil
	}
	if c.file, err = dir.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o644); err == nil {
		c.dir, c.name = dir.Name(), name
		c.file.Chmod(0o644) // whatever the umask, because a rival may be another user
		c.file.WriteString(c.source)
		if atomicfile.TryLock(c.file) != nil {
			c.release()
		}
	}
	return nil
}

// release lets another process become the writer. A side file that it fails to remove is harmless.
func (c *claim) release() {
	if c == nil || c.file == nil {
		return
	}
	own, _ := c.file.Stat()
	defer func() { c.file = nil }()
	defer c.file.Close()
	root, err := os.OpenRoot(c.dir)
	if err != nil {
		return
	}
	defer root.Close()
	if info, err := root.Lstat(c.name); err == nil && os.SameFile(own, info) {
		root.Remove(c.name)
		root.Remove(filepath.Dir(c.name)) // fails if it holds other side files
	}
}
