package atomicfile

import (
	"bytes"
	"encoding/binary"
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

// admit gives a user full access to a directory that an unprivileged process could not give to
// that user. It does nothing if the file system has no ACLs, or if one is already in effect.
func admit(dir *os.File, uid int) {
	fd := int(dir.Fd())
	var info unix.Stat_t
	if unix.Fstat(fd, &info) != nil || uid == 0 || uint32(uid) == info.Uid {
		return
	}
	group, others := info.Mode>>3&0o7, info.Mode&0o7
	if _, err := unix.Fgetxattr(fd, posixACL, nil); err == nil && group != 0 {
		return
	}
	// The kernel's encoding, from acl(5) and posix_acl_xattr.h.
	const version, tagOwner, tagUser, tagGroup, tagMask, tagOthers = 2, 0x01, 0x02, 0x04, 0x10, 0x20
	acl := binary.LittleEndian.AppendUint32(nil, version)
	for _, e := range []struct{ tag, rights, id uint32 }{
		{tagOwner, 0o7, 0}, {tagUser, 0o7, uint32(uid)}, {tagGroup, group, 0}, {tagMask, 0o7, 0}, {tagOthers, others, 0},
	} {
		acl = binary.LittleEndian.AppendUint32(acl, e.tag|e.rights<<16)
		acl = binary.LittleEndian.AppendUint32(acl, e.id)
	}
	unix.Fsetxattr(fd, posixACL, acl, 0)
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
