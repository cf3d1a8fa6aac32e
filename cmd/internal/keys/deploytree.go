package keys

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/form"
)

// tree collects the keys of a deploy's files.
type tree struct {
	root      string   // the prefix of all keys
	raw       []string // globs of the files that are not parsed
	entries   map[string]keyfile.Entry
	files     map[string]string // the file that gives each key
	remaining int64             // how many bytes the unread files may have
}

// readTree returns the entries of a directory or a single file, by key.
func readTree(ctx context.Context, from, root string, raw []string) (map[string]keyfile.Entry, error) {
	for _, glob := range raw {
		if _, err := path.Match(glob, ""); err != nil {
			return nil, fmt.Errorf("--raw is %q; pass a glob such as '*.yaml' or 'nginx/*'", glob)
		}
	}
	t := &tree{root: root, raw: raw, entries: make(map[string]keyfile.Entry), files: make(map[string]string), remaining: keyfile.MaxBytes}
	if err := t.add(ctx, from, nil, nil); err != nil {
		return nil, err
	}
	if len(t.entries) == 0 {
		return nil, fmt.Errorf("%s contains no keys, so all keys under %s would be deleted; to do that, run: watchcast delete --all '%[2]s.>'", from, fanout.SubjectForm(root))
	}
	return t.entries, nil
}

// add adds a file or a directory. names is its path in the tree, and parents are the directories
// above it. It follows symbolic links.
func (t *tree) add(ctx context.Context, file string, names []string, parents []fs.FileInfo) error {
	info, err := os.Stat(file)
	switch {
	case err != nil:
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	case info.Mode().IsRegular():
		if t.remaining -= info.Size(); t.remaining < 0 {
			return fmt.Errorf("with %s, the files total more than %d MiB; is it the right directory?", file, keyfile.MaxBytes>>20)
		}
		return t.addFile(file, names)
	case !info.IsDir():
		return fmt.Errorf("%s is not a regular file or a directory; remove it from the tree", file)
	case slices.ContainsFunc(parents, func(parent fs.FileInfo) bool { return os.SameFile(parent, info) }):
		return fmt.Errorf("%s links to a directory that contains it; remove the link", file)
	}
	children, err := os.ReadDir(file)
	for _, child := range children {
		if name := child.Name(); err == nil && !strings.HasPrefix(name, ".") {
			err = t.add(ctx, filepath.Join(file, name), append(slices.Clip(names), name), append(slices.Clip(parents), info))
		}
	}
	return err
}

// addFile adds the keys of a file. names is empty if the file is the whole tree.
func (t *tree) addFile(file string, names []string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	base := filepath.Base(file)
	format, err := keyfile.FormatOf(file)
	if err != nil || t.isRaw(path.Join(names...), base) {
		if len(names) == 0 {
			names = []string{strings.TrimLeft(base, ".")}
		}
		return t.addEntry(file, names, keyfile.Entry{Value: data, Form: form.Form{Type: form.String}})
	}
	decoded, err := keyfile.Codec{Format: format}.Decode(data)
	if err != nil && !document.IsSyntaxError(err) {
		err = fmt.Errorf("%w; to store the file as one key, pass --raw with its name", err)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	if len(names) > 0 {
		names[len(names)-1] = strings.TrimSuffix(base, filepath.Ext(base))
	}
	for _, e := range decoded.Entries {
		if err := t.addEntry(file, names, e); err != nil {
			return err
		}
	}
	return nil
}

func (t *tree) isRaw(relative, base string) bool {
	return slices.ContainsFunc(t.raw, func(glob string) bool {
		byPath, _ := path.Match(glob, relative) // readTree has checked the glob
		byName, _ := path.Match(glob, base)
		return byPath || byName
	})
}

// addEntry adds an entry under the names of a path. Its key is empty if it is a whole file. A dot in
// the name of a file or a directory stays inside that name.
func (t *tree) addEntry(file string, names []string, e keyfile.Entry) error {
	if e.Key != "" {
		names = slices.Concat(names, strings.Split(e.Key, "."))
	}
	spelling, err := keyfile.SpellingOf(names)
	if err != nil {
		return fmt.Errorf("%s: %w", location(file, e), err)
	}
	if spelling != form.Plain || e.Key == "" { // otherwise the entry decides, and may leave the key its own
		e.Spelling |= spelling
	}
	e.Key = t.root + "." + strings.Join(names, ".")
	if err := fanout.CheckKey(e.Key); err != nil {
		return fmt.Errorf("%s: the key %.40q…: %s", location(file, e), e.Key, connect.ErrorText(err))
	}
	if first, twice := t.entries[e.Key]; twice {
		return fmt.Errorf("%s: %s is also set by %s; remove one of them", location(file, e), fanout.SubjectForm(e.Key), location(t.files[e.Key], first))
	}
	t.entries[e.Key], t.files[e.Key] = e, file
	return nil
}

func location(file string, e keyfile.Entry) string {
	if e.Line == 0 {
		return file
	}
	return fmt.Sprintf("%s, line %d", file, e.Line)
}
