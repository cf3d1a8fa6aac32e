package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Access is what a node requires of its clients. It is empty if that is unknown, or if the node has
// no users but serves nobody without a login either.
type Access string

const (
	UsersOnly Access = "users" // the node has users
	OpenToAll Access = "open"  // the node serves clients without a login
)

// AccessFile returns the path of the record that [Dir.RecordAccess] keeps. It is a file of its own,
// so that an operator can delete it, and so that release 0.19 neither reads nor rewrites it.
func (d *Dir) AccessFile() string { return filepath.Join(d.Path, "access") }

// Access returns the recorded access. A record that is corrupt or unreadable counts as [UsersOnly].
// d may be nil.
func (d *Dir) Access() Access {
	if d == nil {
		return ""
	}
	text, err := os.ReadFile(d.AccessFile())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return ""
	case err == nil && Access(strings.TrimSpace(string(text))) == OpenToAll:
		return OpenToAll
	}
	return UsersOnly
}

// RecordAccess records the node's access for its next start. Only an operator can undo
// [UsersOnly]. d may be nil.
func (d *Dir) RecordAccess(a Access) error {
	before := d.Access()
	if d == nil || before == a || before == UsersOnly {
		return nil
	}
	var err error
	if before == OpenToAll { // removed first, because a full disk may not take the new record
		err = os.Remove(d.AccessFile())
	}
	if err == nil && a != "" {
		err = replaceFile(d.AccessFile(), []byte(a+"\n"), true)
	}
	if err != nil {
		return fmt.Errorf("%w: %s cannot be written; %s: %w", errs.ErrDataDir, d.AccessFile(), Remedy(err), err)
	}
	return nil
}
