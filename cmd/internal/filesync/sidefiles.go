package filesync

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// Each target keeps its side files in a hidden subdirectory, which exists only while it holds any.
// Programs that read a whole directory, such as logrotate, read hidden files but skip
// subdirectories. Its name cannot collide with the file of a key, which never starts with
// [keyfile.SideFilePrefix].
const (
	dueMark       = "due"      // files have changed, and the command has not succeeded since
	undoFile      = "undo"     // the last good files, while unchecked ones are in place
	rejectedMark  = "rejected" // the digest of the last update that failed the check
	writerLock    = "writer"   // locked by the running sync that writes the target; see claim
	checkLock     = "checking" // a directory, locked while a private copy is checked; see lockTarget
	savedCopy     = "saved"    // of a single file: its content before sync first replaced it
	clusterRecord = "cluster"  // the ID of the cluster that the files came from; see origin
)

// sideName returns the relative path of a side file of a single file, or of a directory if file is
// empty.
func sideName(kind, file string) string {
	if file == "" {
		return filepath.Join(keyfile.SideFilePrefix+"state", kind)
	}
	return filepath.Join(keyfile.SideFilePrefix+file+".state", kind)
}

// The side files of a directory.
var (
	listName    = sideName("files", "") // the files that belong to keys
	clusterName = sideName(clusterRecord, "")
)

// legacySideFiles matches the side files of a target up to 0.19, which lay next to its files. The
// groups are the kind, and the number of a saved copy.
func legacySideFiles(file string) *regexp.Regexp {
	pattern := `(files|cluster|due|undo|rejected)()`
	if name := regexp.QuoteMeta(file); file != "" {
		pattern = `(?:(due|undo|rejected)-` + name + `(?:\.mark)?|old-` + name + `(?:(\.\d+|\.[A-Z2-7]{6})?\.saved)?)`
	}
	return regexp.MustCompile("^" + regexp.QuoteMeta(keyfile.SideFilePrefix) + pattern + "$")
}

// adoptLegacySideFiles moves those files into the subdirectory.
func adoptLegacySideFiles(path, file string) error {
	entries, _ := os.ReadDir(path) // the write that follows reports an unusable directory
	legacy := legacySideFiles(file)
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return !legacy.MatchString(e.Name()) })
	if len(entries) == 0 {
		return nil
	}
	dir, err := atomicfile.Lock(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	for _, e := range entries {
		parts := legacy.FindStringSubmatch(e.Name())
		name := sideName(cmp.Or(parts[1], savedCopy+parts[2]), file)
		if parts[1] == "" && dir.Exists(name) { // after a downgrade there may be two copies; keep both
			name += "." + rand.Text()[:6]
		}
		if err := dir.MakeSubdir(filepath.Dir(name)); err != nil {
			return err
		}
		if err := dir.Rename(e.Name(), name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot move a side file in %s: %w; move it as its owner", path, err)
		}
	}
	return nil
}

// writeSideFile writes a side file, unless it already contains data.
func writeSideFile(dir *atomicfile.Dir, name string, data []byte) error {
	if file := (atomicfile.File{Name: name, Data: data, Mode: 0o600}); !dir.Contains(file) {
		return dir.ReplaceNested(file)
	}
	return nil
}

// markDue is called before the first file changes, so that the command also runs if the process is
// killed in between.
func markDue(dir *atomicfile.Dir, file string) error {
	return dir.MarkNested(sideName(dueMark, file))
}

func commandDue(dir, file string) (bool, error) {
	_, err := os.Lstat(filepath.Join(dir, sideName(dueMark, file)))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// commandDone removes the mark. There is none if the command became due before a link moved. The
// removal is not synced, because if a power failure undoes it, the command only runs once more.
func commandDone(dir, file string) error {
	root, err := os.OpenRoot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer root.Close()
	name := sideName(dueMark, file)
	if err := root.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot delete %s: %w", filepath.Join(dir, name), cause(err))
	}
	root.Remove(filepath.Dir(name)) // fails if it holds other side files
	return nil
}

// cause strips the operation and path from a file system error.
func cause(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err
	}
	return err
}
