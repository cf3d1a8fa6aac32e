package filesync

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/internal/atomicfile"
)

// The side files of sync. They cannot collide with the file of a key, whose name never starts with
// a dot. None ends with the name of a synced file, because programs that read *.json often read
// hidden files as well.
const (
	ownFiles     = keyfile.SideFilePrefix + "files"    // in a directory: the files that belong to keys
	ownCluster   = keyfile.SideFilePrefix + "cluster"  // in a directory: the ID of the cluster that they came from
	dueMark      = keyfile.SideFilePrefix + "due"      // files have changed, and the command has not succeeded since
	undoFile     = keyfile.SideFilePrefix + "undo"     // the last good files, while unchecked ones are in place
	rejectedMark = keyfile.SideFilePrefix + "rejected" // the digest of the last update that failed the check
	oldPrefix    = keyfile.SideFilePrefix + "old-"
)

// backupName returns the name of the file that keeps what a single file contained before sync first
// replaced it.
func backupName(file string) string { return oldPrefix + file + ".saved" }

// sideName returns the name of a side file of a single file, or of a directory if file is empty.
func sideName(kind, file string) string {
	if file == "" {
		return kind
	}
	return kind + "-" + file + ".mark"
}

func markName(file string) string { return sideName(dueMark, file) }

// renameLegacySideFiles renames the side files that versions up to 0.3 created for a single file,
// which ended with its name.
func renameLegacySideFiles(dir *atomicfile.Dir, file string) error {
	backup := backupName(file)
	if dir.Exists(backup) { // after a downgrade there may be two; keep both
		backup = backupName(file + "." + rand.Text()[:6])
	}
	for old, name := range map[string]string{oldPrefix + file: backup, dueMark + "-" + file: markName(file)} {
		if !dir.Exists(old) {
			continue
		}
		if err := dir.Rename(old, name); err != nil {
			return err
		}
	}
	return nil
}

// markDue is called before the first file changes, so that the command also runs if the process is
// killed in between.
func markDue(dir *atomicfile.Dir, file string) error {
	mark, err := dir.OpenFile(markName(file), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("cannot write in %s: %w", dir.Name(), cause(err))
	}
	return mark.Close()
}

func commandDue(dir, file string) (bool, error) {
	_, err := os.Lstat(filepath.Join(dir, markName(file)))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// commandDone removes the mark. There is none if the command became due before a link moved.
func commandDone(dir, file string) error {
	if err := os.Remove(filepath.Join(dir, markName(file))); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// cause strips the operation and path from a file system error.
func cause(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err
	}
	return err
}
