package backups

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/datadir"
)

// checkRoom refuses a backup that would fill the disk. A node whose data directory has no room stops.
func (s *Schedule) checkRoom(ctx context.Context, b *fsm.Backup) error {
	free, err := datadir.FreeSpace(s.options.Dir.Path)
	if err != nil {
		return nil // the system does not tell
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
			s.options.Dir.Path, shownSize(free), shownSize(needs), of)
	}
	return nil
}

func shownSize(bytes float64) string {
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

// DirError adds advice to an error of the file system about a directory for backups.
func DirError(dir string, err error) error {
	remedy := datadir.Remedy(err)
	if errors.Is(err, fs.ErrNotExist) {
		remedy = "create the directory, or mount its disk"
	}
	return fmt.Errorf("cannot keep backups in %s: %w; %s", dir, err, remedy)
}
