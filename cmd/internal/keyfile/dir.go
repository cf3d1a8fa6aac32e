package keyfile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// MaxBytes limits the size of a file to import or export, and the total size of a directory.
const MaxBytes = 256 << 20

// metadataFile records what the names and contents of a directory's files cannot: long keys and
// TTLs.
const metadataFile = ".keys.json"

// fileMetadata describes one file or folder in a directory. Key is the part of the key that it stands
// for, in subject form, if its name does not show that, as when it is too long.
type fileMetadata struct {
	Key string `json:"key,omitempty"`
	TTL string `json:"ttl,omitempty"`
}

// WriteDir writes the value of each entry to its own file in dir, at its [FilePath], and creates dir
// if necessary. It leaves alone what [IsHidden]. If any other file would remain, it fails without
// writing, because [ReadDir] would mistake that file for a key.
func WriteDir(dir string, entries []Entry) error {
	all, metadata := make([]atomicfile.File, len(entries)), make(map[string]fileMetadata)
	isFolder := make(map[string]bool, len(entries)) // for each path that is written
	for i, e := range entries {
		file, names := FilePath(e.Key, e.Form), keyParts(e.Key, e.Form)
		all[i], isFolder[file] = atomicfile.File{Name: file, Data: e.Value, Mode: 0o600}, false
		for folder := range Folders(file) {
			isFolder[folder] = true
			if path.Base(folder) != names[0] {
				metadata[folder] = fileMetadata{Key: fanout.SubjectForm(names[0])}
			}
			names = names[1:]
		}
		var m fileMetadata
		if _, err := KeyOfFile(path.Base(file)); err != nil {
			m.Key = fanout.SubjectForm(names[0])
		}
		if e.TTL != 0 {
			m.TTL = e.TTL.String()
		}
		if m != (fileMetadata{}) {
			metadata[file] = m
		}
	}
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	err := CheckPaths(dir, func(yield func(key, path string) bool) {
		for i, e := range entries {
			if !yield(e.Key, all[i].Name) {
				return
			}
		}
	})
	if err != nil {
		return err
	}
	locked, err := atomicfile.Lock(dir)
	if err != nil {
		return err
	}
	defer locked.Close()
	if err := checkNothingRemains(locked, isFolder); err != nil {
		return err
	}
	obsolete := []string{metadataFile}
	if len(metadata) > 0 {
		data, err := json.MarshalIndent(metadata, "", "  ")
		if err != nil {
			return err
		}
		all, obsolete = append(all, atomicfile.File{Name: metadataFile, Data: append(data, '\n'), Mode: 0o600}), nil
	}
	return locked.Replace(context.Background(), all, obsolete...)
}

// checkNothingRemains returns an error if dir has a visible entry that an export would not replace.
func checkNothingRemains(dir *atomicfile.Dir, isFolder map[string]bool) error {
	return fs.WalkDir(dir.FS(), ".", func(name string, present fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		folder, written := isFolder[name]
		switch hidden := isHiddenEntry(dir.Path(name)); {
		case hidden && present.IsDir():
			return fs.SkipDir
		case !hidden && (!written || folder != present.IsDir()):
			return fmt.Errorf("%s would remain among the exported keys; delete it, or pass another directory", dir.Path(name))
		}
		return nil
	})
}

// isHiddenEntry is [IsHidden] for what is at a path, which may be a link to a folder.
func isHiddenEntry(file string) bool {
	name := filepath.Base(file)
	if !strings.HasPrefix(name, ".") {
		return false
	}
	info, err := os.Stat(file)
	return err != nil || IsHidden(name, info.IsDir())
}

// checkCaseCollisions returns a [*SameNameError] if two names differ only in case and the file
// system of dir is case-insensitive.
func (n names) checkCaseCollisions(dir string) error {
	folded := make(map[string]string, len(n))
	for _, name := range slices.Sorted(maps.Keys(n)) {
		other, equal := folded[strings.ToLower(name)]
		folded[strings.ToLower(name)] = name
		if !equal {
			continue
		}
		ignores, err := ignoresCase(dir)
		if err != nil || !ignores {
			return err
		}
		return &SameNameError{name, [2]string{n[other], n[name]}}
	}
	return nil
}

// ignoresCase reports whether the file system of dir is case-insensitive.
var ignoresCase = func(dir string) (bool, error) {
	probe, err := os.CreateTemp(dir, ".case*")
	if err != nil {
		return false, &fs.PathError{Op: "write", Path: dir, Err: errors.Unwrap(err)}
	}
	upper := filepath.Join(dir, strings.ToUpper(filepath.Base(probe.Name())))
	_, missing := os.Stat(upper)
	return missing == nil, errors.Join(probe.Close(), os.Remove(probe.Name()))
}

// ReadDir returns an entry for each file in dir. The value is the file's content,
// and one in a subfolder is marked as a whole file. It skips what [IsHidden], and returns those
// paths. It follows symbolic links.
func ReadDir(dir string) (entries []Entry, skipped []string, err error) {
	r := &dirReader{root: dir, files: make(map[string]string), remaining: MaxBytes}
	if r.metadata, err = readMetadata(filepath.Join(dir, metadataFile)); err != nil {
		return nil, nil, err
	}
	info, err := os.Stat(dir)
	if err == nil {
		err = r.addFolder("", nil, []fs.FileInfo{info})
	}
	return r.entries, r.skipped, err
}

type dirReader struct {
	root      string
	metadata  map[string]fileMetadata
	entries   []Entry
	skipped   []string
	files     map[string]string // the file that gives each key
	remaining int64             // how many bytes the unread files may have
}

// addFolder adds the files in a folder, whose path is relative to the root. names are the names in
// keys of the folders that lead to it, and parents are those folders and the root.
func (r *dirReader) addFolder(folder string, names []string, parents []fs.FileInfo) error {
	children, err := os.ReadDir(filepath.Join(r.root, folder))
	if err != nil {
		return err
	}
	var subfolders []string
	infos := make(map[string]fs.FileInfo)
	for _, child := range children {
		relative := path.Join(folder, child.Name())
		file := filepath.Join(r.root, relative)
		if isHiddenEntry(file) {
			if relative != metadataFile {
				r.skipped = append(r.skipped, relative)
			}
			continue
		}
		info, err := os.Stat(file)
		switch {
		case err != nil:
			return err
		case slices.ContainsFunc(parents, func(parent fs.FileInfo) bool { return os.SameFile(parent, info) }):
			return fmt.Errorf("%s links to a directory that contains it; remove the link", file)
		case info.IsDir():
			subfolders, infos[child.Name()] = append(subfolders, child.Name()), info
			continue
		case !info.Mode().IsRegular():
			return fmt.Errorf("%s is not a regular file or a directory; remove it", file)
		case info.Size() > r.remaining:
			return fmt.Errorf("the files in %s total more than %d MiB; is it the right directory?", r.root, MaxBytes>>20)
		}
		r.remaining -= info.Size()
		if err := r.addFile(relative, names); err != nil {
			return err
		}
	}
	inKeys := KeyNames(nil, subfolders)
	for _, name := range subfolders {
		relative, inKey := path.Join(folder, name), inKeys[name]
		if recorded := r.metadata[relative].Key; recorded != "" {
			if inKey, err = fanout.ParseSubjectForm(recorded); err != nil {
				return fmt.Errorf("%s: %w", filepath.Join(r.root, relative), err)
			}
		}
		if err := r.addFolder(relative, append(slices.Clip(names), inKey), append(slices.Clip(parents), infos[name])); err != nil {
			return err
		}
	}
	return nil
}

func (r *dirReader) addFile(relative string, folders []string) error {
	file := filepath.Join(r.root, relative)
	e, err := r.metadata[relative].entry(path.Base(relative))
	if err == nil && len(folders) > 0 {
		names := append(slices.Clip(folders), e.Key)
		e.Key, e.Type = strings.Join(names, "."), form.String
		e.SetPlace(form.WholeFile)
		e.Spelling, err = SpellingOf(names)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	if other, twice := r.files[e.Key]; twice {
		return fmt.Errorf("%s and %s are the same key; delete one of them", other, file)
	}
	e.Value, err = os.ReadFile(file)
	r.entries, r.files[e.Key] = append(r.entries, e), file
	return err
}

func readMetadata(file string) (metadata map[string]fileMetadata, err error) {
	data, err := textfile.Read(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		if err = json.Unmarshal(data, &metadata); err != nil {
			err = fmt.Errorf("%s: %w", file, jsonerr.Plain(err))
		}
	}
	return metadata, err
}

// entry returns the entry of a file, without its value.
func (m fileMetadata) entry(name string) (e Entry, err error) {
	if m.Key != "" {
		e.Key, err = fanout.ParseSubjectForm(m.Key)
	} else {
		e.Key, err = KeyOfFile(name)
	}
	if ok := true; err == nil && m.TTL != "" {
		if e.TTL, ok = protocol.ParseTTL(m.TTL); !ok {
			err = fmt.Errorf("its TTL in %s is %q; use a duration such as 30s", metadataFile, m.TTL)
		}
	}
	return e, err
}

// SideFilePrefix starts the names of the files that sync keeps next to the files of keys.
const SideFilePrefix = ".watchcast-"
