// Package workdir keeps relative paths valid in an application that changes its working directory.
package workdir

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// Anchor returns an absolute path with the meaning that path has now. Unlike [filepath.Abs], it
// resolves the links to the working directory, which a deploy may repoint, and from which a leading
// .. leads elsewhere. It returns path itself if that is empty, or if this process cannot reach its
// working directory from the root.
func Anchor(path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	if runtime.GOOS == "windows" { // which resolves .. lexically, and has paths such as \data and C:data
		if absolute, err := filepath.Abs(path); err == nil {
			return absolute
		}
		return path
	}
	dir, err := os.Getwd()
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	switch {
	case err != nil:
		return path
	case strings.Contains(path, "/.."): // Join would drop a link that precedes it
		return dir + "/" + path
	}
	return filepath.Join(dir, path)
}
