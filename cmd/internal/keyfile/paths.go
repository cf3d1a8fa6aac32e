package keyfile

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// escapedDot stands for a dot of a folder's name that must not start a level of its keys.
const escapedDot = "%2E"

// KeyNames returns the name that each parsed file and folder of one directory has in keys. files are
// without their extensions.
//
// A name stays as it is, unless a dot would put its keys inside those of a neighbor. From that dot on,
// a file then has dashes, so that the two can be layers, and a folder has escapes. A file and a folder
// with the same name continue one map, so both follow the rule for files.
func KeyNames(files, folders []string) map[string]string {
	separators := make(map[string]string, len(files)+len(folders))
	for _, name := range folders {
		separators[name] = escapedDot
	}
	for _, name := range files {
		separators[name] = "-"
	}
	inKeys, taken := make(map[string]string, len(separators)), make(map[string]bool)
	shortestFirst := func(a, b string) int { return cmp.Compare(len(a), len(b)) } // a new name is a neighbor too
	for _, name := range slices.SortedFunc(maps.Keys(separators), shortestFirst) {
		inKey := name
		for i := range len(name) {
			if name[i] == '.' && taken[name[:i]] {
				inKey = name[:i] + strings.ReplaceAll(name[i:], ".", separators[name])
				break
			}
		}
		inKeys[name], taken[name], taken[inKey] = inKey, true, true
	}
	return inKeys
}

// WithDots returns a name from [KeyNames] with a dot wherever it may have had one.
func WithDots(name string) string {
	return strings.ReplaceAll(strings.ReplaceAll(name, escapedDot, "."), "-", ".")
}

// FilePath returns where the file of a key is in a directory, with slashes. A whole file is in the
// folders that it came from, and any other key is directly in the directory. No part of the path is
// empty or [IsHidden]. Two keys can have the same path; see [CheckPaths].
func FilePath(short string, f form.Form) string {
	if f.Place() != form.WholeFile {
		return FileName(short)
	}
	names := keyParts(short, f)
	last := len(names) - 1
	for i, name := range names[:last] {
		names[i] = folderName(name)
	}
	names[last] = FileName(names[last])
	return strings.Join(names, "/")
}

// keyParts returns the part of a key that each part of its [FilePath] stands for.
func keyParts(short string, f form.Form) []string {
	if f.Place() == form.WholeFile && f.Spelling != 0 {
		if names := typed.Plain.Names(short, f.Spelling); !slices.Contains(names, "") {
			return names
		}
	}
	return []string{short}
}

// folderName is like [FileName], but keeps a percent sign, because a folder's name is not unescaped
// on its way into a key.
func folderName(inKey string) string {
	name := strings.ReplaceAll(inKey, escapedDot, ".")
	if plain := strings.ReplaceAll(name, "%", "_"); escapeName(plain, true) == plain {
		return name
	}
	return escapeName(name, true)
}

// Folders yields the folders above a result of [FilePath], from the top.
func Folders(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for i := range len(path) {
			if path[i] == '/' && !yield(path[:i]) {
				return
			}
		}
	}
}

// CheckPaths returns a [*SameNameError] if two keys would share a file in dir, or if the file of one
// would be a folder of another. paths yields each key with its [FilePath].
func CheckPaths(dir string, paths iter.Seq2[string, string]) error {
	files, folders := make(names), make(names)
	for key, path := range paths {
		if err := files.add(path, key); err != nil {
			return err
		}
		for folder := range Folders(path) {
			folders[folder] = key
		}
	}
	for _, folder := range slices.Sorted(maps.Keys(folders)) {
		if err := files.add(folder, folders[folder]); err != nil {
			return err
		}
	}
	return files.checkCaseCollisions(dir)
}
