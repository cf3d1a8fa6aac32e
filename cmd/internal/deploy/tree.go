package deploy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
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
	unmatched []string // those globs that no file has matched
	exclude   []string // globs of the files and folders that are skipped
	remaining int64    // how many bytes the unread files may have
	faults    []error  // one for each bad file

	entries map[string]keyfile.Entry
	files   map[string]string // the file that gives each key
	parsed  []parsedFile      // sorted by prefix, once the tree is read
	dotted  map[string]string // those of the folders and parsed files with a dot in their paths, by [keyfile.WithDots]
	empty   map[string]string // the parsed files that hold at most white space, by prefix
	hidden  []string          // the relative paths of the skipped hidden files and folders, apart from Git's

	// switchable are the files that could be either parsed or whole, by the key that they have when whole.
	switchable map[string]switchableFile
}

// switchableFile is a file in a format that can be parsed.
type switchableFile struct {
	file    string
	prefix  string // of its entries when parsed, except that a neighbor may change its dots
	isWhole bool
}

// gitNames are skipped without a message, because nobody expects them on a host.
var gitNames = []string{".git", ".gitignore", ".gitattributes", ".gitkeep", ".gitmodules"}

// parsedFile is a file whose entries become keys.
type parsedFile struct {
	prefix string   // with a final dot
	keys   []string // in the file's order
}

// treePath is where a file or folder is.
type treePath struct {
	file     string        // for the file system
	relative string        // to the tree; empty for its root
	folders  []string      // the names in keys of the folders above it
	names    []string      // the same, and its own name unless its path shows that it is a whole file
	parents  []fs.FileInfo // the directories above it
}

// readTree reads a directory or a single file. The error joins those of all bad files.
func readTree(ctx context.Context, from, root string, raw []string, exclude ...string) (*tree, error) {
	if err := cmp.Or(checkGlobs("--raw", raw), checkGlobs("--exclude", exclude)); err != nil {
		return nil, err
	}
	t := &tree{
		root: root, raw: raw, unmatched: slices.Clone(raw), exclude: exclude, remaining: keyfile.MaxBytes,
		entries: make(map[string]keyfile.Entry), files: make(map[string]string), switchable: make(map[string]switchableFile),
		dotted: make(map[string]string), empty: make(map[string]string),
	}
	t.add(ctx, treePath{file: from})
	if err := cmp.Or(ctx.Err(), errors.Join(t.faults...)); err != nil {
		return nil, err
	}
	hasContent := len(t.entries)+len(t.parsed) > 0 // a file with {} states that there are no keys
	if !hasContent && len(t.hidden) > 0 {
		return nil, fmt.Errorf("%s contains no keys, because hidden files are skipped: %s; rename them, as .env to app.env, or pass one file itself", from, t.someHidden())
	}
	if !hasContent {
		return nil, fmt.Errorf("%s contains no keys; is it the right path?", from)
	}
	slices.SortStableFunc(t.parsed, func(a, b parsedFile) int { return cmp.Compare(a.prefix, b.prefix) })
	return t, nil
}

func checkGlobs(flag string, globs []string) error {
	for _, glob := range globs {
		if _, err := path.Match(glob, ""); err != nil {
			return fmt.Errorf("%s is %q; pass a glob such as '*.yaml' or 'nginx/*'", flag, glob)
		}
	}
	return nil
}

// matches reports whether a valid glob matches the path in the tree, or the base name.
func (at treePath) matches(glob string) bool {
	byPath, _ := path.Match(glob, cmp.Or(at.relative, filepath.Base(at.file)))
	byName, _ := path.Match(glob, filepath.Base(at.file))
	return byPath || byName
}

// someHidden names the first few skipped paths, and counts the others. It starts with the .env files,
// which are the likeliest to be missed.
func (t *tree) someHidden() string {
	const named = 5
	var env, others []string
	for _, file := range t.hidden {
		if format, _ := keyfile.FormatOf(file); format == keyfile.Env {
			env = append(env, file)
		} else {
			others = append(others, file)
		}
	}
	all := append(env, others...)
	if len(all) > named {
		return fmt.Sprintf("%s and %d more", strings.Join(all[:named], ", "), len(all)-named)
	}
	return strings.Join(all, ", ")
}

// keysInOrder returns the value for [planner.Planner].parsed.
func (t *tree) keysInOrder() (files [][]string) {
	for _, f := range t.parsed {
		files = append(files, f.keys)
	}
	return files
}

// add adds a file or a directory, and records why it cannot. It follows the symbolic links that
// [checkLinks] allows.
func (t *tree) add(ctx context.Context, at treePath) {
	info, err := os.Stat(at.file)
	if err == nil {
		err = checkLinks(at.file, at.parents)
	} else if at.relative != "" {
		err = fmt.Errorf("%w; to skip it, pass --exclude %s", err, cli.ShellQuote(at.relative))
	}
	switch {
	case ctx.Err() != nil, t.remaining < 0:
		return
	case err != nil:
	case info.Mode().IsRegular():
		t.remaining -= info.Size()
		if t.remaining < 0 {
			err = fmt.Errorf("with %s, the files total more than %d MiB; is it the right directory?", at.file, keyfile.MaxBytes>>20)
		} else {
			err = t.addFile(at)
		}
	case !info.IsDir():
		err = fmt.Errorf("%s is not a regular file or a directory; remove it from the tree", at.file)
	case slices.ContainsFunc(at.parents, func(parent fs.FileInfo) bool { return os.SameFile(parent, info) }):
		err = fmt.Errorf("%s links to a directory that contains it; remove the link", at.file)
	default:
		at.parents = append(slices.Clip(at.parents), info)
		err = t.addFolder(ctx, at)
	}
	if err != nil {
		t.faults = append(t.faults, err)
	}
}

// addFolder adds the entries of a directory, which is the last of at.parents.
func (t *tree) addFolder(ctx context.Context, at treePath) error {
	listed, err := os.ReadDir(at.file)
	if err != nil {
		return err
	}
	t.notePlace(at, false)
	var children []treePath
	var files, folders []string
	stems := make(map[string]string) // the name of each folder, and that of each parsed file without its extension
	for _, entry := range listed {
		name := entry.Name()
		child := treePath{filepath.Join(at.file, name), path.Join(at.relative, name), at.names, at.names, at.parents}
		isExcluded := func(glob string) bool { return child.matches(path.Clean(glob)) } // a shell completes a folder with a slash
		if slices.Contains(gitNames, name) || slices.ContainsFunc(t.exclude, isExcluded) {
			continue
		}
		info, err := os.Stat(child.file) // add reports the error
		isFolder := err == nil && info.IsDir()
		if keyfile.IsHidden(name, isFolder) {
			t.hidden = append(t.hidden, child.relative)
			continue
		}
		if isFolder {
			stems[child.file], folders = name, append(folders, name)
		} else if t.formatOf(child) != "" {
			stem := strings.TrimSuffix(name, filepath.Ext(name))
			stems[child.file], files = stem, append(files, stem)
		}
		children = append(children, child)
	}
	inKeys, owners := keyfile.KeyNames(files, folders), make(map[string]string)
	for _, child := range children {
		if stem, ok := stems[child.file]; ok {
			name := inKeys[stem]
			child.names = append(slices.Clip(at.names), name)
			if other, taken := owners[name]; taken && stems[other] != stem {
				t.faults = append(t.faults, fmt.Errorf("%s and %s would both hold the keys under %s; rename one of them", other, child.file, fanout.SubjectForm(t.keyOf(child.names))))
				continue
			}
			owners[name] = child.file
		}
		t.add(ctx, child)
	}
	return nil
}

// keyOf returns the key, or the prefix, for the names of a path.
func (t *tree) keyOf(names []string) string {
	return strings.Join(append([]string{t.root}, names...), ".")
}

// notePlace records a folder or a parsed file.
func (t *tree) notePlace(at treePath, isFile bool) {
	if len(at.names) == 0 {
		return
	}
	prefix, original := t.keyOf(at.names), at.relative
	if isFile {
		original = strings.TrimSuffix(original, path.Ext(original))
	}
	if strings.Contains(original, ".") {
		t.dotted[keyfile.WithDots(prefix)] = prefix
	}
}

// formatOf returns the format of a file, or "" if its path shows that it becomes one key. Its content
// does not count, so that an edit never renames the keys of its neighbors.
func (t *tree) formatOf(at treePath) keyfile.Format {
	t.unmatched = slices.DeleteFunc(t.unmatched, at.matches)
	format, err := keyfile.FormatOf(filepath.Base(at.file))
	isServed := strings.Contains("/"+at.relative, "/.well-known/") // web servers send those files as they are
	if err != nil || isServed || slices.ContainsFunc(t.raw, at.matches) {
		return ""
	}
	return format
}

// addFile adds the keys of a file.
func (t *tree) addFile(at treePath) error {
	data, err := os.ReadFile(at.file)
	if err != nil {
		return err
	}
	base, format := filepath.Base(at.file), t.formatOf(at)
	name := base
	if keyfile.IsHidden(name, false) { // the path that was passed
		name = strings.TrimLeft(name, ".")
	}
	name, err = keyfile.KeyOfFile(name) // as import reads what export wrote to a directory
	whole := append(slices.Clip(at.folders), name)
	if format == "" || format.IsSequence(data) {
		if err != nil {
			return fmt.Errorf("%s: %w", at.file, err)
		}
		key, err := t.addEntry(at.file, whole, keyfile.Entry{Value: data, Form: form.Fields{Type: form.String, Place: form.WholeFile}.Form()})
		t.noteSwitchable(at, key, true)
		return err
	}
	t.notePlace(at, true)
	if len(bytes.TrimSpace(data)) == 0 {
		t.empty[t.keyOf(at.names)] = at.file
		return nil
	}
	t.noteSwitchable(at, t.keyOf(whole), false)
	decoded, err := keyfile.Codec{Format: format}.Decode(data)
	if err != nil && !document.IsSyntaxError(err) {
		err = fmt.Errorf("%w; to store the file as one key, pass --raw %s", err, cli.ShellQuote(cmp.Or(at.relative, base)))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", at.file, err)
	}
	keys := make([]string, len(decoded.Entries))
	for i, e := range decoded.Entries {
		if keys[i], err = t.addEntry(at.file, at.names, e); err != nil {
			return err
		}
	}
	t.parsed = append(t.parsed, parsedFile{t.keyOf(at.names) + ".", keys})
	return nil
}

// noteSwitchable records a file if its name has a format. key is the one that it has when whole.
func (t *tree) noteSwitchable(at treePath, key string, isWhole bool) {
	base := filepath.Base(at.file)
	if _, err := keyfile.FormatOf(base); err != nil {
		return
	}
	names := at.folders
	if at.relative != "" {
		names = append(slices.Clip(names), strings.TrimSuffix(base, filepath.Ext(base)))
	}
	t.switchable[key] = switchableFile{at.file, t.keyOf(names), isWhole}
}

// addEntry adds an entry under the names of a path, and returns its whole key. Its own key is empty
// if it is a whole file. A dot in the name of a file or a directory stays inside that name.
func (t *tree) addEntry(file string, names []string, e keyfile.Entry) (key string, _ error) {
	if e.Key != "" {
		names = slices.Concat(names, strings.Split(e.Key, "."))
	}
	spelling, err := keyfile.SpellingOf(names)
	if err != nil {
		return "", fmt.Errorf("%s: %w", location(file, e), err)
	}
	if spelling != form.Plain || e.Key == "" { // otherwise the entry decides, and may leave the key its own
		if e.Spelling == form.NoSpelling { // its bit would make the name that of a variable
			e.Spelling = 0
		}
		e.Spelling |= spelling
	}
	e.Key = t.keyOf(names)
	if err := fanout.CheckKey(e.Key); err != nil {
		return "", fmt.Errorf("%s: the key %.40q…: %s", location(file, e), e.Key, connect.ErrorText(err))
	}
	if first, twice := t.entries[e.Key]; twice {
		return "", fmt.Errorf("%s: %s is also set by %s; remove one of them", location(file, e), fanout.SubjectForm(e.Key), location(t.files[e.Key], first))
	}
	t.entries[e.Key], t.files[e.Key] = e, file
	return e.Key, nil
}

func location(file string, e keyfile.Entry) string {
	if e.Line == 0 {
		return file
	}
	return fmt.Sprintf("%s, line %d", file, e.Line)
}
