//go:build unix

package atomicfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const posixACL = "system.posix_acl_access"

// OwnerOf returns the owner of a file, or nil on systems without user IDs.
func OwnerOf(info fs.FileInfo) *Owner {
	stat := info.Sys().(*syscall.Stat_t)
	return &Owner{int(stat.Uid), int(stat.Gid)}
}

// copyAccess gives file the owner, group, ACL and mode of the file at path. The mode comes last:
// until then nobody else can open the file.
func copyAccess(file *os.File, path string, old fs.FileInfo) error {
	mode := old.Mode().Perm()
	acl, err := readACL(path)
	if err != nil {
		return err
	}
	if err := copyOwner(file, old.Sys().(*syscall.Stat_t), mode, acl[posixACL] != nil); err != nil {
		return err
	}
	if err := setACL(file, acl); err != nil {
		return err
	}
	return file.Chmod(mode)
}

// copyOwner sets the owner and group. An unprivileged process may be unable to, which is an error
// only if it would change who can read the file.
func copyOwner(file *os.File, old *syscall.Stat_t, mode fs.FileMode, acl bool) error {
	if file.Chown(int(old.Uid), int(old.Gid)) == nil {
		return nil
	}
	file.Chown(-1, int(old.Gid)) // Stat shows whether this worked
	info, err := file.Stat()
	if err != nil {
		return err
	}
	switch now := info.Sys().(*syscall.Stat_t); {
	case now.Gid != old.Gid && (acl || (mode>>3^mode)&0o4 != 0):
		return fmt.Errorf("cannot keep its group %d, which would change who can read it; run as a member of that group, or change the file's group", old.Gid)
	case now.Uid != old.Uid && old.Uid != 0 && (mode&0o044 == 0 || acl && mode&0o004 == 0):
		return fmt.Errorf("cannot keep its owner %d, who could no longer read it; run as that user, or change the file's owner", old.Uid)
	}
	return nil
}

// lock waits for an exclusive lock on dir. It returns false if the file system cannot lock
// directories, as some network file systems cannot.
func lock(dir *os.File) bool {
	for {
		if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); !errors.Is(err, unix.EINTR) {
			return err == nil
		}
	}
}

// unlock fails only if there is no lock.
func unlock(dir *os.File) { unix.Flock(int(dir.Fd()), unix.LOCK_UN) }

// TryLock locks a file until it is closed. It returns [ErrLocked] if another process has locked it.
func TryLock(file *os.File) error {
	err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return err
}
