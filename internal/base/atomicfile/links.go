package atomicfile

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

const (
	maxLinks  = 40 // as many as Linux follows
	separator = string(filepath.Separator)
)

// link is a symbolic link and its content.
type link struct{ path, target string }

// Trusted is where a path led when a process started, and through which links.
type Trusted struct {
	resolved string
	links    []link
}

// Path returns where the path led, without symbolic links.
func (t Trusted) Path() string { return t.resolved }

// Trust returns where path now leads, for [Resolve].
func Trust(path string) Trusted {
	var r resolver
	resolved := r.resolve(path)
	return Trusted{resolved, r.links}
}

// TrustParent is like [Trust], but does not follow path if it is itself a link.
func TrustParent(path string) Trusted {
	dir, name := filepath.Split(strings.TrimRight(filepath.FromSlash(path), separator))
	t := Trust(dir)
	t.resolved = filepath.Join(t.resolved, name)
	return t
}

// Resolve returns what path now refers to, without symbolic links. Unlike with
// [filepath.EvalSymlinks], that need not exist.
//
// Unless a link is trusted, root follows another user's link only into a directory of that user,
// who could otherwise have it replace any file. Any link may lead to the trusted place, as each
// release's link to a shared file does.
func Resolve(path string, trusted Trusted) (string, error) {
	resolved, _, err := ResolveLinks(path, trusted)
	return resolved, err
}

// ResolveLinks is like [Resolve], and also returns the paths of the links that it has followed.
func ResolveLinks(path string, trusted Trusted) (resolved string, links []string, _ error) {
	var r resolver
	resolved = r.resolve(path)
	if len(r.links) > maxLinks {
		return "", nil, pathError("follow", path, syscall.ELOOP)
	}
	for _, l := range r.links {
		if os.Geteuid() == 0 && resolved != trusted.resolved && !slices.Contains(trusted.links, l) && l.isForeign() {
			return "", nil, fmt.Errorf("%s is another user's link, and leads to a directory that is not theirs; "+
				"have each deploy give the link to root or to that directory's owner (chown -h), or run as that owner", l.path)
		}
		links = append(links, l.path)
	}
	return resolved, links, nil
}

// isForeign reports whether a link belongs neither to root nor to the owner of the directory that
// it leads into.
func (l link) isForeign() bool {
	info, err := os.Lstat(l.path)
	if err != nil || OwnerOf(info).UID == 0 {
		return err != nil
	}
	into, err := os.Stat(l.target)
	if err != nil || !into.IsDir() {
		dir, _ := filepath.Split(l.target)
		into, err = os.Stat(dir)
	}
	return err != nil || OwnerOf(into).UID != OwnerOf(info).UID
}

// resolver records the links that it follows, and stops after more than maxLinks.
type resolver struct{ links []link }

func (r *resolver) resolve(path string) string {
	dir, name := filepath.Split(strings.TrimRight(filepath.FromSlash(path), separator))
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
	r.links = append(r.links, link{path, target})
	return r.resolve(target)
}
