package filesync

import (
	"maps"
	"os"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// neighbors records the files that a check may read through relative includes. It omits
// subdirectories, which the directory's lock does not cover.
type neighbors struct {
	dir   stamp
	files map[string]stamp
}

func neighborsIn(dir *atomicfile.Dir) neighbors {
	// The dot follows a link to the directory.
	n := neighbors{stampOf(dir.Name() + string(os.PathSeparator) + "."), make(map[string]stamp)}
	entries, _ := os.ReadDir(dir.Name()) // stage reports the error
	for _, e := range entries {
		if !e.IsDir() && !strings.HasPrefix(e.Name(), keyfile.SideFilePrefix) {
			n.files[e.Name()] = stampOf(dir.Path(e.Name()))
		}
	}
	return n
}

// replacedSince reports whether a file may have been created, removed or replaced, which are the
// only changes that sync makes. A write in place, as to a log, leaves the inode and the directory
// unchanged. The inode alone proves nothing, because a second replacement often reuses it.
func (n neighbors) replacedSince(old neighbors) bool {
	return !maps.EqualFunc(n.files, old.files, func(a, b stamp) bool {
		return a == b || a.inode == b.inode && n.dir == old.dir
	})
}
