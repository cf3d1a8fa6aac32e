package filesync

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// undoRecord reverses an update. It is on disk for as long as unchecked files are in place, so that
// the last good files survive a crash. It is one encoded file, because a check that reads a
// directory recursively would also find plain copies.
type undoRecord struct {
	Restore []atomicfile.File `json:"restore"`
	Remove  []string          `json:"remove"` // also the folders that the update creates
}

// blockSize is the unit in which most file systems allocate space, in bytes.
const blockSize = 4096

// saveUndo writes the record, and returns the number of blocks that its files need.
func saveUndo(dir *atomicfile.Dir, u update) (blocks int, _ error) {
	r := undoRecord{Remove: missingFolders(dir, u.write)}
	names, removed := slices.Clone(u.gone), u.removed()
	for _, f := range u.write {
		names = append(names, f.Name)
	}
	for _, name := range names {
		if !dir.IsFolder(path.Dir(name)) || vanishes(dir, name, removed) {
			r.Remove = append(r.Remove, name)
			continue
		}
		f, err := dir.Save(name)
		if errors.Is(err, fs.ErrNotExist) {
			r.Remove = append(r.Remove, name)
			continue
		}
		if err != nil {
			return 0, fmt.Errorf("cannot save %s before the check: %w", dir.Path(name), cause(err))
		}
		f.Owner = assignableOwner(f.Owner)
		r.Restore = append(r.Restore, f)
		blocks += len(f.Data)/blockSize + 1
	}
	data, err := json.Marshal(r)
	if err != nil {
		return 0, err
	}
	return blocks, writeSideFile(dir, sideName(undoFile, u.file), data)
}

// padUndo sets the number of blocks of whitespace after the record, which reserve space for a
// rollback in case the disk fills up during the check. Hard links to the old files would be plain
// copies to a recursive check.
func padUndo(dir *atomicfile.Dir, file string, blocks int) error {
	f, err := dir.OpenFile(sideName(undoFile, file), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	record := json.NewDecoder(f)
	if err = record.Decode(&struct{}{}); err == nil {
		err = f.Truncate(record.InputOffset())
	}
	block := bytes.Repeat([]byte(" "), blockSize)
	for i := int64(0); i < int64(blocks) && err == nil; i++ {
		_, err = f.WriteAt(block, record.InputOffset()+i*blockSize)
	}
	return err
}

// undo restores the last good files of a target, if unchecked ones are in place.
func undo(dir *atomicfile.Dir, file string) error {
	name := sideName(undoFile, file)
	_ = padUndo(dir, file, 0) // a missing or corrupt record is handled below
	data, err := dir.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var r undoRecord
	if err == nil && (json.Unmarshal(data, &r) != nil || !r.valid(file)) {
		err = errors.New("it is corrupt; check the files by hand, and delete it")
	}
	if err == nil {
		err = dir.Replace(context.Background(), r.Restore, r.Remove...)
	}
	if err == nil {
		err = atomicfile.RemoveNested(dir.Root, name)
	}
	if err != nil {
		return fmt.Errorf("cannot restore the last good files from %s: %w", dir.Path(name), err)
	}
	return nil
}

// valid reports whether the record only affects plain files of its own target.
func (r undoRecord) valid(file string) bool {
	outside := func(name string) bool {
		return file == "" && !isKeyPath(name) || file != "" && name != file
	}
	return !slices.ContainsFunc(r.Remove, outside) &&
		!slices.ContainsFunc(r.Restore, func(f atomicfile.File) bool { return outside(f.Name) || f.Mode != f.Mode.Perm() })
}

// undoInterrupted is [undo] for a check that was interrupted by a crash, or whose rollback failed.
func undoInterrupted(path, file string) error {
	if _, err := os.Lstat(filepath.Join(path, sideName(undoFile, file))); err != nil {
		return nil // the write that follows reports an unusable directory
	}
	dir, err := atomicfile.Lock(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return undo(dir, file)
}
