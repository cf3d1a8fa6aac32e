package atomicfile

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

var aclAttributes = []string{"security.selinux", "system.nfs4_acl", posixACL}

// readACL returns the extended attributes that control access to a file.
func readACL(path string) (acl ACL, err error) {
	acl = make(ACL)
	for _, name := range aclAttributes {
		if acl[name], err = attribute(func(buf []byte) (int, error) { return unix.Lgetxattr(path, name, buf) }); err != nil {
			return nil, fmt.Errorf("cannot read its attribute %s: %w", name, err)
		}
	}
	return acl, nil
}

// setACL sets a result of readACL. If the old file had no ACL, it removes the one that the new file
// inherited from the directory's default ACL, which could admit more users.
func setACL(file *os.File, acl ACL) error {
	fd := int(file.Fd())
	for _, name := range aclAttributes {
		got, err := attribute(func(buf []byte) (int, error) { return unix.Fgetxattr(fd, name, buf) })
		switch want := acl[name]; {
		case err != nil || bytes.Equal(got, want):
		case want != nil:
			err = unix.Fsetxattr(fd, name, want, 0)
		case name == posixACL:
			err = unix.Fremovexattr(fd, name)
		}
		// A confined process often may not relabel files. The policy then decides the label, as for
		// any new file.
		if err != nil && name != "security.selinux" {
			return fmt.Errorf("cannot keep its ACL: %w", err)
		}
	}
	return nil
}

// attribute returns the value of an extended attribute, or nil if it is not set or not supported.
func attribute(get func([]byte) (int, error)) ([]byte, error) {
	size, err := get(nil)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}
	if err != nil || size == 0 {
		return nil, err
	}
	buf := make([]byte, size)
	if size, err = get(buf); err != nil {
		return nil, err
	}
	return buf[:size], nil
}
