package keys

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// tree collects the keys of a deploy's files.
type tree struct {
	root      string   // the prefix of all keys
	raw       []string // globs of the files that are not parsed
	unmatched []string // the globs that no file has matched
	entries   map[string]keyfile.Entry
	files     map[string]string // the file that gives each key
	remaining int64             // how many bytes the unread files may have
}

// readTree reads a directory or a single file.
func readTree(ctx context.Context, from, root string, raw []string) (*tree, error) {
	for _, glob := range raw {
		if _, err := path.Match(glob, ""); err != nil {
			return nil, fmt.Errorf("--raw is %q; pass a glob such as '*.yaml' or 'nginx/*'", glob)
		}
	}
	t := &tree{
		root: root, raw: raw, unmatched: slices.Clone(raw),
		entries: make(map[string]keyfile.Entry), files: make(map[string]string), remaining: keyfile.MaxBytes,
	}
	if err := t.add(ctx, from, nil, nil); err != nil {
		return nil, err
	}
	if len(t.entries) == 0 {
		return nil, fmt.Errorf("%s contains no keys, so all keys under %s would be deleted; to do that, run: watchcast delete --all %s",
			from, fanout.SubjectForm(root), cli.ShellOperand(fanout.SubjectForm(root)+".>"))
	}
	return t, nil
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
	relative := cmp.Or(path.Join(names...), base)
	format, err := keyfile.FormatOf(file)
	if t.matchRaw(relative, base) || err != nil {
		name, err := keyfile.KeyOfFile(strings.TrimLeft(base, ".")) // as import reads what export wrote to a directory
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		folders := names[:max(len(names)-1, 0)]
		return t.addEntry(file, append(folders, name), keyfile.Entry{Value: data, Form: form.Form{Type: form.String}})
	}
	decoded, err := keyfile.Codec{Format: format}.Decode(data)
	if err != nil && !document.IsSyntaxError(err) {
		err = fmt.Errorf("%w; to store the file as one key, pass --raw %s", err, cli.ShellQuote(relative))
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

// matchRaw reports whether --raw selects a file, and notes which globs do.
func (t *tree) matchRaw(relative, base string) bool {
	matches := func(glob string) bool {
		byPath, _ := path.Match(glob, relative) // readTree has checked the glob
		byName, _ := path.Match(glob, base)
		return byPath || byName
	}
	t.unmatched = slices.DeleteFunc(t.unmatched, matches)
	return slices.ContainsFunc(t.raw, matches)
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
		if e.Spelling == form.NoSpelling { // its bit would make the name that of a variable
			e.Spelling = 0
		}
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
