package filesync

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/atomicfile"
	"github.com/watchcast/watchcast/internal/jsonerr"
)

// syncedDir is a directory with a file for each key. A list in the directory names the files that belong to keys. All
// others stay as they are.
type syncedDir struct {
	path     string
	pattern  string
	mode     fs.FileMode // of new files
	marks    bool        // mark that the command is due before files change
	mayEmpty bool        // delete also the last files
}

// fileList is the content of the list. It has every file that belongs to a key, also one that is not written yet.
type fileList struct {
	Pattern string   `json:"pattern"`
	Files   []string `json:"files"`
}

// check refuses a directory that cannot be used with any keys.
func (d *syncedDir) check() error {
	f, err := atomicfile.Lock(d.path)
	if errors.Is(err, fs.ErrNotExist) {
		return parentExists(d.path)
	}
	if err != nil {
		return connect.UsageErrorf("%s is not a directory that can be used: %w", d.path, cause(err))
	}
	defer f.Close()
	if _, err = d.list(f); err == nil {
		_, err = readCluster(f)
	}
	return err
}

func parentExists(path string) error {
	parent := filepath.Dir(filepath.Clean(path))
	if info, err := os.Stat(parent); err != nil || !info.IsDir() {
		return connect.UsageErrorf("there is no directory %s; create it first", parent)
	}
	return nil
}

// readList returns the list in a directory, which is empty if there is none.
func readList(f *atomicfile.Dir) (l fileList, err error) {
	data, err := f.ReadFile(ownFiles)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err != nil {
		return l, fmt.Errorf("cannot read %s: %w", f.Path(ownFiles), cause(err))
	}
	if err := json.Unmarshal(data, &l); err != nil {
		return l, connect.UsageErrorf("%s is not valid JSON: %w; delete the directory, or use another one", f.Path(ownFiles), jsonerr.Plain(err))
	}
	for _, name := range l.Files {
		if name != filepath.Base(name) || strings.HasPrefix(name, ".") {
			return l, connect.UsageErrorf("%s names %q, which is no file of a key; delete the directory, or use another one", f.Path(ownFiles), name)
		}
	}
	return l, nil
}

// list returns the files that belong to keys.
func (d *syncedDir) list(f *atomicfile.Dir) (map[string]bool, error) {
	l, err := readList(f)
	if err == nil && l.Pattern != "" && l.Pattern != d.pattern {
		err = connect.UsageErrorf("%s has the keys of %q; use another directory, or delete this one first", d.path, l.Pattern)
	}
	own := make(map[string]bool, len(l.Files))
	for _, name := range l.Files {
		own[name] = true
	}
	return own, err
}

// setList writes the list and, if it is known, the id of the cluster.
func (d *syncedDir) setList(ctx context.Context, f *atomicfile.Dir, names []string, cluster string) error {
	data, err := jsonText(fileList{d.pattern, names}, " ")
	if err != nil {
		return err
	}
	all := []atomicfile.File{{Name: ownFiles, Data: data, Mode: 0o600}}
	if cluster != "" {
		all = append(all, atomicfile.File{Name: ownCluster, Data: []byte(cluster + "\n"), Mode: 0o600})
	}
	if all = slices.DeleteFunc(all, f.Contains); len(all) == 0 {
		return nil
	}
	return f.Replace(ctx, all)
}

// files returns the keys, and the name of the file of each.
func (d *syncedDir) files(s *fanout.State) (events []*fanout.Event, names []string, err error) {
	events = make([]*fanout.Event, 0, s.Len())
	keys := make([]string, 0, s.Len())
	for e := range s.All() {
		events, keys = append(events, e), append(keys, keyfile.Short(d.pattern, e.Key))
	}
	names, err = keyfile.FileNames(d.path, keys)
	return events, names, err
}

// write makes the files equal to the keys, and tells what it has done. If it returns an error that is a reason to change
// keys or files, it has changed nothing.
func (d *syncedDir) write(ctx context.Context, s *fanout.State, cluster string) (done string, err error) {
	if s.Len() == 0 && !d.mayEmpty {
		return "", noKeys(d.pattern, d.path)
	}
	if err := os.Mkdir(d.path, d.mode|d.mode>>2&0o111); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", fmt.Errorf("cannot create %s: %w", d.path, cause(err))
	}
	f, err := atomicfile.Lock(d.path)
	if err != nil {
		return "", fmt.Errorf("cannot open %s: %w", d.path, cause(err))
	}
	defer f.Close()
	f.Sweep()
	own, err := d.list(f)
	if err != nil {
		return "", err
	}
	events, names, err := d.files(s)
	if err != nil {
		return "", err
	}
	gone := without(own, names)
	changed, err := d.changed(f, own, gone, names, events)
	if err != nil {
		return "", err
	}
	if len(changed) == 0 && len(gone) == 0 {
		return "", d.setList(ctx, f, slices.Sorted(slices.Values(names)), cluster)
	}
	// Files are in the list before they exist, and until they are removed. So a killed process leaves none that nobody
	// knows.
	if err := d.setList(ctx, f, slices.Sorted(slices.Values(slices.Concat(names, gone))), cluster); err != nil {
		return "", err
	}
	if d.marks {
		if err := markDue(f, ""); err != nil {
			return "", err
		}
	}
	if err := f.Replace(ctx, changed, gone...); err != nil {
		return "", err
	}
	done = fmt.Sprintf("%s: %d written, %d deleted", d.path, len(changed), len(gone))
	return done, d.setList(ctx, f, slices.Sorted(slices.Values(names)), cluster)
}

// changed returns the files that differ from their keys, also because somebody has edited or removed them. A file that is
// there, and is not in the list, must have the value already. Otherwise somebody would lose it.
func (d *syncedDir) changed(f *atomicfile.Dir, own map[string]bool, gone, names []string, events []*fanout.Event) (all []atomicfile.File, err error) {
	before := make(map[string]string, len(gone))
	for _, name := range gone {
		before[strings.ToLower(name)] = name
	}
	for i, name := range names {
		e := events[i]
		c := atomicfile.File{Name: name, Data: e.Value, Mode: d.mode}
		old, renamed := before[strings.ToLower(name)]
		switch {
		case renamed && sameFile(f.Path(old), f.Path(name)): // the file system ignores case, so the file will be gone
		case f.Contains(c):
			continue
		case !own[name] && f.Exists(name):
			return nil, connect.UsageErrorf("%s is there already and differs from the key %s; move the file away, or put its text into the key", f.Path(name), fanout.SubjectForm(e.Key))
		}
		all = append(all, c)
	}
	return all, nil
}

// without returns the files in the list that belong to no key any more.
func without(own map[string]bool, names []string) (gone []string) {
	kept := make(map[string]bool, len(names))
	for _, name := range names {
		kept[name] = true
	}
	for name := range own {
		if !kept[name] {
			gone = append(gone, name)
		}
	}
	return gone
}

func (d *syncedDir) due() (bool, error) { return commandDue(d.path, "") }

func (d *syncedDir) done() error { return commandDone(d.path, "") }
