package filesync

import (
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// Whole files arrive in their subfolders. Sync creates those that are missing, and removes one only
// if it has created it and nothing else is in it. It follows no link to a folder.

// isKeyPath reports whether a name from a side file could be that of a key's file or folder.
func isKeyPath(name string) bool {
	for folder := range keyfile.Folders(name) {
		if keyfile.IsHidden(path.Base(folder), true) {
			return false
		}
	}
	hidden := keyfile.IsHidden(path.Base(name), false) && keyfile.IsHidden(path.Base(name), true)
	return !hidden && fs.ValidPath(name) && filepath.IsLocal(name) && !strings.Contains(name, `\`)
}

// unusedFolders returns the folders that sync has created, and that hold no key's file any more.
func (x *dirIndex) unusedFolders(dir *atomicfile.Dir) (unused []string) {
	for _, folder := range x.created {
		if !x.folders[folder] && dir.IsFolder(folder) {
			unused = append(unused, folder)
		}
	}
	return unused
}

// checkDeleted fails if somebody has put a folder with files in the place of a deleted key's file.
func (x *dirIndex) checkDeleted(dir *atomicfile.Dir, gone []string) error {
	for _, name := range gone {
		if !x.folders[name] && dir.IsFolder(name) {
			return fmt.Errorf("cannot delete %s: it has become a directory that is not empty; move it away", dir.Path(name))
		}
	}
	return nil
}

// forgetRemovedFolders reports whether it has changed the list of created folders.
func (x *dirIndex) forgetRemovedFolders(dir *atomicfile.Dir) bool {
	before := len(x.created)
	x.created = slices.DeleteFunc(x.created, func(folder string) bool { return !x.folders[folder] && !dir.IsFolder(folder) })
	return len(x.created) < before
}

// planFolders adds the folders that files need to the created ones, and reports whether any is new
// there. It fails if something that is not in gone is in the way of one.
func (x *dirIndex) planFolders(dir *atomicfile.Dir, files []atomicfile.File, gone []string) (added bool, _ error) {
	for _, folder := range missingFolders(dir, files) {
		if dir.Exists(folder) && !slices.Contains(gone, folder) {
			return false, connect.UsageErrorf("%s must become a folder for the files of keys, but is a file or a link; move it away", dir.Path(folder))
		}
		if i, known := slices.BinarySearch(x.created, folder); !known {
			x.created, added = slices.Insert(x.created, i, folder), true
		}
	}
	return added, nil
}

// missingFolders returns the folders that writing files would create, each after its parent.
func missingFolders(dir *atomicfile.Dir, files []atomicfile.File) (missing []string) {
	seen := make(map[string]bool)
	for _, f := range files {
		for folder := range keyfile.Folders(f.Name) {
			if !seen[folder] && !dir.IsFolder(folder) {
				missing = append(missing, folder)
			}
			seen[folder] = true
		}
	}
	return missing
}

// vanishes reports whether a folder will be gone once the files and empty folders in gone are.
func vanishes(dir *atomicfile.Dir, folder string, gone []string) bool {
	return dir.IsFolder(folder) && fs.WalkDir(dir.FS(), folder, func(name string, _ fs.DirEntry, err error) error {
		if err == nil && !slices.Contains(gone, name) {
			return fs.ErrExist
		}
		return err
	}) == nil
}
