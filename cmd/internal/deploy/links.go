package deploy

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
)

// checkLinks rejects a path that leads through a link which is inside a Git work tree, and leaves it or
// enters a hidden file or folder. With such a link, a pull request could upload the runner's secrets.
// parents are the directories above the file, from the root of the deployed tree.
func checkLinks(file string, parents []fs.FileInfo) error {
	if !filepath.IsAbs(file) {
		dir, err := os.Getwd() // as the shell has entered it, which may have been through a link
		if err != nil {
			return err
		}
		file = dir + string(filepath.Separator) + file // Join would drop a link before ..
	}
	var root fs.FileInfo
	if len(parents) > 0 {
		root = parents[0]
	}
	return checkLinksFrom("", file, root)
}

// checkLinksFrom follows a path name by name, from a directory whose own path has no links.
func checkLinksFrom(dir, path string, root fs.FileInfo) error {
	if filepath.IsAbs(path) {
		volume := filepath.VolumeName(path)
		dir, path = volume+string(filepath.Separator), path[len(volume):]
	}
	for name := range strings.SplitSeq(filepath.ToSlash(path), "/") {
		next := filepath.Join(dir, name)
		written, err := os.Readlink(next)
		if err != nil { // not a link
			dir = next
			continue
		}
		target, err := filepath.EvalSymlinks(next) // it fails for a cycle, which ends the recursion
		if err == nil {
			err = checkTarget(next, target, root)
		}
		if err == nil {
			err = checkLinksFrom(dir, written, root)
		}
		if err != nil {
			return err
		}
		dir = target
	}
	return nil
}

// checkTarget checks where one link finally leads. If it stays within root, which may be nil, the hidden
// folders above that do not count, so a tree in a folder such as .config can have links.
func checkTarget(link, target string, root fs.FileInfo) error {
	const advice = "replace the link with a copy, or skip it with --exclude"
	workTree := outermostWorkTree(filepath.Dir(link))
	if workTree == "" {
		return nil
	}
	way, err := filepath.Rel(workTree, target)
	if err != nil || !filepath.IsLocal(way) {
		return fmt.Errorf("the link %s leads to %s, outside the Git work tree %s; %s", link, target, workTree, advice)
	}
	for dir := filepath.Dir(link); dir != workTree; dir = filepath.Dir(dir) {
		inside, _ := filepath.Rel(dir, target) // both are in the work tree
		if info, err := os.Stat(dir); err == nil && os.SameFile(info, root) && filepath.IsLocal(inside) {
			way = inside
		}
	}
	info, err := os.Stat(target)
	if err != nil {
		return err
	}
	names := strings.Split(way, string(filepath.Separator))
	for i, name := range names {
		if name != "." && keyfile.IsHidden(name, i < len(names)-1 || info.IsDir()) {
			return fmt.Errorf("the link %s leads to %s, and %s is hidden; %s", link, target, name, advice)
		}
	}
	return nil
}

// outermostWorkTree returns the highest directory at or above dir that contains .git, or "". Inner ones
// are submodules, which may link to the files of their parent.
func outermostWorkTree(dir string) (found string) {
	for below := ""; dir != below; dir, below = filepath.Dir(dir), dir {
		if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil {
			found = dir
		}
	}
	return found
}
