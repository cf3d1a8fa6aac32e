package keyfile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// MaxBytes limits the size of a file to import or export, and the total size of a directory.
const MaxBytes = 256 << 20

// metadataFile records what the names and contents of a directory's files cannot: long keys and
// TTLs.
const metadataFile = ".keys.json"

// fileMetadata describes one file in a directory. Key is set, in subject form, if the key is too
// long for a file name.
type fileMetadata struct {
	Key string `json:"key,omitempty"`
	TTL string `json:"ttl,omitempty"`
}

// WriteDir writes the value of each entry to its own file in dir, named by [FileName], and creates
// dir if necessary. It leaves hidden files alone. If any other file would remain, it fails without
// writing, because [ReadDir] would mistake that file for a key.
func WriteDir(dir string, entries []Entry) error {
	files, metadata := make(names, len(entries)), make(map[string]fileMetadata)
	for _, e := range entries {
		name := FileName(e.Key)
		if err := files.add(name, e.Key); err != nil {
			return err
		}
		var m fileMetadata
		if _, err := KeyOfFile(name); err != nil {
			m.Key = fanout.SubjectForm(e.Key)
		}
		if e.TTL != 0 {
			m.TTL = e.TTL.String()
		}
		if m != (fileMetadata{}) {
			metadata[name] = m
		}
	}
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	present, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, file := range present {
		if name := file.Name(); !hidden(name) && files[name] == "" {
			return fmt.Errorf("%s would remain among the exported keys; delete it, or pass another directory", filepath.Join(dir, name))
		}
	}
	if err := files.checkCaseCollisions(dir); err != nil {
		return err
	}
	all := make([]atomicfile.File, 0, len(entries)+1)
	for _, e := range entries {
		all = append(all, atomicfile.File{Name: FileName(e.Key), Data: e.Value, Mode: 0o600})
	}
	obsolete := []string{metadataFile}
	if len(metadata) > 0 {
		data, err := json.MarshalIndent(metadata, "", "  ")
		if err != nil {
			return err
		}
		all, obsolete = append(all, atomicfile.File{Name: metadataFile, Data: append(data, '\n'), Mode: 0o600}), nil
	}
	return atomicfile.Replace(context.Background(), dir, all, obsolete, atomicfile.RandomTemp)
}

// CheckFileNames returns a [*SameNameError] if two keys would share a file in dir.
func CheckFileNames(dir string, keys []string) error {
	files := make(names, len(keys))
	for _, key := range keys {
		if err := files.add(FileName(key), key); err != nil {
			return err
		}
	}
	return files.checkCaseCollisions(dir)
}

func hidden(name string) bool { return strings.HasPrefix(name, ".") }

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

// ReadDir returns an entry for each file in dir, ordered by file name. The value is the whole file.
// Hidden files are skipped, and their names are returned.
func ReadDir(dir string) (entries []Entry, skipped []string, err error) {
	metadata, err := readMetadata(filepath.Join(dir, metadataFile))
	if err != nil {
		return nil, nil, err
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, nil, err
	}
	keys, remaining := make(map[string]string, len(files)), int64(MaxBytes)
	for _, file := range files {
		name := file.Name()
		if hidden(name) {
			if name != metadataFile {
				skipped = append(skipped, name)
			}
			continue
		}
		path := filepath.Join(dir, name)
		info, err := os.Stat(path) // follows symbolic links
		switch {
		case err != nil:
			return nil, nil, err
		case !info.Mode().IsRegular():
			return nil, nil, fmt.Errorf("%s is not a regular file; each key must be a file directly in the directory", path)
		case info.Size() > remaining:
			return nil, nil, fmt.Errorf("the files in %s total more than %d MiB; is it the right directory?", dir, MaxBytes>>20)
		}
		remaining -= info.Size()
		e, err := metadata[name].entry(name)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", path, err)
		}
		if other, twice := keys[e.Key]; twice {
			return nil, nil, fmt.Errorf("%s and %s are the same key; delete one of them", filepath.Join(dir, other), path)
		}
		keys[e.Key] = name
		if e.Value, err = os.ReadFile(path); err != nil {
			return nil, nil, err
		}
		entries = append(entries, e)
	}
	return entries, skipped, nil
}

func readMetadata(path string) (metadata map[string]fileMetadata, err error) {
	data, err := textfile.Read(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		if err = json.Unmarshal(data, &metadata); err != nil {
			err = fmt.Errorf("%s: %w", path, jsonerr.Plain(err))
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
