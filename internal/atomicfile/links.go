package atomicfile

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

const maxLinks = 40 // as many as Linux follows

// Link is a symbolic link and its content.
type Link struct{ path, target string }

// Trust returns the links that path now leads through, for [Resolve].
func Trust(path string) map[Link]bool {
	var r resolver
	r.resolve(path)
	trusted := make(map[Link]bool)
	for _, l := range r.links {
		trusted[l] = true
	}
	return trusted
}

// Resolve returns what path now refers to, without symbolic links. Unlike with [filepath.EvalSymlinks], that need not exist.
//
// Unless a link is trusted, root follows another user's link only into a directory of that user, who could otherwise have it
// replace any file.
func Resolve(path string, trusted map[Link]bool) (string, error) {
	var r resolver
	resolved := r.resolve(path)
	if len(r.links) > maxLinks {
		return "", pathError("follow", path, syscall.ELOOP)
	}
	for _, l := range r.links {
		if os.Geteuid() == 0 && !trusted[l] && l.isForeign() {
			return "", fmt.Errorf("%s is another user's link, and leads to a directory that is not theirs; pass the path of its target", l.path)
		}
	}
	return resolved, nil
}

// isForeign reports whether a link belongs neither to root nor to the owner of the directory that it leads into.
func (l Link) isForeign() bool {
	link, err := os.Lstat(l.path)
	if err != nil || OwnerOf(link).UID == 0 {
		return err != nil
	}
	into, err := os.Stat(l.target)
	if err != nil || !into.IsDir() {
		dir, _ := filepath.Split(l.target)
		into, err = os.Stat(dir)
	}
	return err != nil || OwnerOf(into).UID != OwnerOf(link).UID
}

// resolver records the links that it follows, and stops after more than maxLinks.
type resolver struct{ links []Link }

func (r *resolver) resolve(path string) string {
	const separator = string(filepath.Separator)
	dir, name := filepath.Split(strings.TrimRight(path, "/"+separator))
	if name == "" {
		return filepath.Clean(path)
	}
	dir = r.resolve(dir)
	path = filepath.Join(dir, name)
	info, err := os.Lstat(path)
	opaque, _ := filepath.Match("/proc/*/*", path) // only the kernel can follow /proc/PID/root into a container
	if err != nil || info.Mode()&fs.ModeSymlink == 0 || opaque || len(r.links) > maxLinks {
		return path
	}
	target, err := os.Readlink(path)
	if err != nil {
		return path
	}
	if !filepath.IsAbs(target) && !strings.HasPrefix(target, separator) {
		target = strings.TrimSuffix(dir, separator) + separator + target // Join would drop a link that .. follows
	}
	r.links = append(r.links, Link{path, target})
	return r.resolve(target)
}
