//go:build unix

package datadir

import (
	"errors"
	"io/fs"
	"os"
	"testing"
)

func TestProtectSnapshotsKeepsIntendedAccess(t *testing.T) {
	for name, c := range map[string]struct {
		data, log, before, after fs.FileMode // a log of 0 does not exist yet
		link                     bool
	}{
		"an open data directory":     {data: 0o755, log: 0o750, before: 0o755, after: 0o750},
		"the first start":            {data: 0o755, before: 0o755, after: 0o750},
		"the group keeps its rights": {data: 0o755, log: 0o750, before: 0o775, after: 0o770},
		"a closed data directory":    {data: 0o750, log: 0o750, before: 0o755, after: 0o755},
		"a link to another disk":     {data: 0o750, log: 0o750, before: 0o755, after: 0o750, link: true},
		"opened on purpose":          {data: 0o755, log: 0o755, before: 0o755, after: 0o755},
		"a strict umask":             {data: 0o755, log: 0o700, before: 0o700, after: 0o700},
	} {
		d := &Dir{Path: t.TempDir()}
		err := os.Chmod(d.Path, c.data)
		if c.log != 0 {
			err = errors.Join(err, os.Mkdir(d.Raft(), 0o700), os.Chmod(d.Raft(), c.log))
		}
		if c.link {
			err = errors.Join(err, os.Symlink(t.TempDir(), d.Snapshots()))
		} else {
			err = errors.Join(err, os.Mkdir(d.Snapshots(), 0o700))
		}
		err = errors.Join(err, os.Chmod(d.Snapshots(), c.before), d.ProtectSnapshots())
		info, statErr := os.Stat(d.Snapshots())
		if err != nil || statErr != nil {
			t.Fatal(err, statErr)
		}
		if got := info.Mode().Perm(); got != c.after {
			t.Errorf("%s: the mode is %o; want %o", name, got, c.after)
		}
	}
}
