package atomicfile

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// readableBy returns the ACL u::rw,u:UID:r,g::-,m::r,o::- in the kernel's encoding.
func readableBy(uid uint32) []byte {
	const none = 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range [][3]uint32{{1, 6, none}, {2, 4, uid}, {4, 0, none}, {16, 4, none}, {32, 0, none}} {
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, e[0]|e[1]<<16), e[2])
	}
	return acl
}

func access(t *testing.T, path string) string {
	info, err := os.Stat(path)
	must(t, err)
	acl := make([]byte, 256)
	n, _ := unix.Getxattr(path, posixACL, acl)
	owner := info.Sys().(*syscall.Stat_t)
	return fmt.Sprintf("%v %d:%d ACL %x", info.Mode(), owner.Uid, owner.Gid, acl[:max(n, 0)])
}

func TestReplacingPreservesAccess(t *testing.T) {
	uid, gid := os.Getuid(), os.Getgid()
	if uid == 0 {
		uid, gid = 12345, 54321
	}
	for what, prepare := range map[string]func(path string) error{
		"mode":  func(path string) error { return os.Chmod(path, 0o440) },
		"owner": func(path string) error { return os.Chown(path, uid, gid) },
		"ACL":   func(path string) error { return unix.Setxattr(path, posixACL, readableBy(uint32(uid)), 0) },
		"default ACL of the directory": func(path string) error {
			return unix.Setxattr(filepath.Dir(path), "system.posix_acl_default", readableBy(uint32(uid)), 0)
		},
	} {
		for name, write := range writers {
			t.Run(what+"/"+name, func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "secret")
				must(t, os.WriteFile(path, []byte("old"), 0o640), prepare(path))
				before := access(t, path)
				must(t, write(t, path, "new"))
				if after := access(t, path); after != before || content(path) != "new" {
					t.Errorf("%s became %s, with %q", before, after, content(path))
				}
			})
		}
	}
}

// An unprivileged process cannot give files away. It replaces another user's file only if the same
// users can read it afterwards. Setting that up needs root; any other user tests only its own
// files.
func TestUnprivilegedReplace(t *testing.T) {
	type test struct {
		uid, gid int
		mode     fs.FileMode
		want     string
	}
	me, group := os.Getuid(), os.Getgid()
	var tests []test
	if me == 0 {
		me, group = 1001, 1001
		tests = []test{{1002, 1002, 0o644, ""}, {0, group, 0o640, ""}, {me, 1002, 0o640, "cannot keep its group 1002"}, {1002, group, 0o600, "cannot keep its owner 1002"}}
	}
	for _, c := range append(tests, test{me, group, 0o640, ""}) {
		dir := t.TempDir()
		path := filepath.Join(dir, "secret")
		must(t, os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o777), os.WriteFile(path, []byte("old"), c.mode), os.Chown(path, c.uid, c.gid))
		done := make(chan error)
		go func() {
			runtime.LockOSThread() // never unlocked, so the thread and its IDs end with the goroutine
			unix.Setfsgid(group)
			unix.Setfsuid(me)
			done <- WriteFile(path, []byte("new"), 0o600)
		}()
		if err := <-done; c.want == "" && (err != nil || content(path) != "new") ||
			c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want) || content(path) != "old") {
			t.Errorf("%+v: got %v and the content %q", c, err, content(path))
		}
	}
}

// A deploy user can delete its release, although sync has run there as another unprivileged user.
// Setting that up needs root; any other user plays both parts.
func TestOwnerCanDeleteAnotherUsersSubdirectory(t *testing.T) {
	owner, writer, group := Owner{os.Getuid(), os.Getgid()}, Owner{os.Getuid(), os.Getgid()}, os.Getgid()
	if os.Getuid() == 0 {
		owner, writer, group = Owner{1001, 1001}, Owner{1002, 1002}, 1002
	}
	as := func(user Owner, do func() error) error {
		done := make(chan error)
		go func() {
			runtime.LockOSThread() // never unlocked, so the thread and its IDs end with the goroutine
			unix.Setfsgid(user.GID)
			unix.Setfsuid(user.UID)
			done <- do()
		}()
		return <-done
	}
	path := t.TempDir()
	must(t, os.Chmod(filepath.Dir(path), 0o755), os.Chmod(path, 0o770), os.Chown(path, owner.UID, group))
	dir, err := Lock(path)
	must(t, err)
	defer dir.Close()
	must(t, as(writer, func() error { return dir.ReplaceNested(File{Name: "state/saved", Mode: 0o600}) }))
	must(t, as(owner, func() error { return os.RemoveAll(filepath.Join(path, "state")) }))
}
