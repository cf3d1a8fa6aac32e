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
	"github.com/watchcast/watchcast/internal/atomicfile"
	"github.com/watchcast/watchcast/internal/jsonerr"
	"github.com/watchcast/watchcast/internal/textfile"
)

// MaxBytes is the maximum size of a file, and of all files of a directory, that programs should read.
const MaxBytes = 256 << 20

// aboutFile is the file in a directory that tells what names and values do not.
const aboutFile = ".keys.json"

// aboutKey tells about a file in a directory. Key is the subject form of a key that is too long for a file
// name, TTL its time to live.
type aboutKey struct {
	Key string `json:"key,omitempty"`
	TTL string `json:"ttl,omitempty"`
}

// WriteDir writes the value of each entry to a file of its own in dir, which it creates if necessary. The
// names are those of [FileName]. Hidden files in dir stay. Any other file that would be left is an error,
// because [ReadDir] would take it for a key; nothing is written then.
func WriteDir(dir string, entries []Entry) error {
	files, about := make(names, len(entries)), make(map[string]aboutKey)
	for _, e := range entries {
		name := FileName(e.Key)
		if err := files.add(name, e.Key); err != nil {
			return err
		}
		var a aboutKey
		if _, err := KeyOfFile(name); err != nil {
			a.Key = fanout.SubjectForm(e.Key)
		}
		if e.TTL != 0 {
			a.TTL = e.TTL.String()
		}
		if a != (aboutKey{}) {
			about[name] = a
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
	if err := files.differInCase(dir); err != nil {
		return err
	}
	all := make([]atomicfile.File, 0, len(entries)+1)
	for _, e := range entries {
		all = append(all, atomicfile.File{Name: FileName(e.Key), Data: e.Value, Mode: 0o600})
	}
	gone := []string{aboutFile}
	if len(about) > 0 {
		data, err := json.MarshalIndent(about, "", "  ")
		if err != nil {
			return err
		}
		all, gone = append(all, atomicfile.File{Name: aboutFile, Data: append(data, '\n'), Mode: 0o600}), nil
	}
	return atomicfile.Replace(context.Background(), dir, all, gone, atomicfile.RandomTemp)
}

// CheckFileNames returns a [*SameNameError] if two keys would share a file in dir.
func CheckFileNames(dir string, keys []string) error {
	files := make(names, len(keys))
	for _, key := range keys {
		if err := files.add(FileName(key), key); err != nil {
			return err
		}
	}
	return files.differInCase(dir)
}

func hidden(name string) bool { return strings.HasPrefix(name, ".") }

// differInCase returns a [*SameNameError] for names that are equal without case, if the file system of dir
// ignores it.
func (n names) differInCase(dir string) error {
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

// ignoresCase reports whether names that differ in case only are the same file in dir.
var ignoresCase = func(dir string) (bool, error) {
	probe, err := os.CreateTemp(dir, ".case*")
	if err != nil {
		return false, &fs.PathError{Op: "write", Path: dir, Err: errors.Unwrap(err)}
	}
	upper := filepath.Join(dir, strings.ToUpper(filepath.Base(probe.Name())))
	_, missing := os.Stat(upper)
	return missing == nil, errors.Join(probe.Close(), os.Remove(probe.Name()))
}

// ReadDir returns an entry for each file in dir, ordered by file name. The value is the whole file. Hidden
// files are left out; left has their names.
func ReadDir(dir string) (entries []Entry, left []string, err error) {
	about, err := readAbout(filepath.Join(dir, aboutFile))
	if err != nil {
		return nil, nil, err
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, nil, err
	}
	keys, room := make(map[string]string, len(files)), int64(MaxBytes)
	for _, file := range files {
		name := file.Name()
		if hidden(name) {
			if name != aboutFile {
				left = append(left, name)
			}
			continue
		}
		path := filepath.Join(dir, name)
		info, err := os.Stat(path) // a link counts as its file
		switch {
		case err != nil:
			return nil, nil, err
		case !info.Mode().IsRegular():
			return nil, nil, fmt.Errorf("%s is not a regular file; each key must be a file directly in the directory", path)
		case info.Size() > room:
			return nil, nil, fmt.Errorf("the files in %s total more than %d MiB; is it the right directory?", dir, MaxBytes>>20)
		}
		room -= info.Size()
		e, err := about[name].entry(name)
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
	return entries, left, nil
}

func readAbout(path string) (about map[string]aboutKey, err error) {
	data, err := textfile.Read(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		if err = json.Unmarshal(data, &about); err != nil {
			err = fmt.Errorf("%s: %w", path, jsonerr.Plain(err))
		}
	}
	return about, err
}

// entry returns the entry of a file, without its value.
func (a aboutKey) entry(name string) (e Entry, err error) {
	if a.Key != "" {
		e.Key, err = fanout.ParseSubjectForm(a.Key)
	} else {
		e.Key, err = KeyOfFile(name)
	}
	if ok := true; err == nil && a.TTL != "" {
		if e.TTL, ok = parseTTL(a.TTL); !ok {
			err = fmt.Errorf("its TTL in %s is %q; use a duration such as 30s", aboutFile, a.TTL)
		}
	}
	return e, err
}

// SideFilePrefix starts the names of the files that sync keeps next to the files of keys.
const SideFilePrefix = ".watchcast-"
