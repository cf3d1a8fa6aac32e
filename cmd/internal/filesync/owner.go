package filesync

import (
	"cmp"
	"os"
	"os/user"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// parseOwner parses USER, USER:GROUP or :GROUP, each a name or a number. It returns nil for an
// empty string.
func parseOwner(text string) (*atomicfile.Owner, error) {
	if text == "" {
		return nil, nil
	}
	if runtime.GOOS == "windows" {
		return nil, connect.UsageErrorf("--owner is not supported on Windows; omit it")
	}
	name, group, _ := strings.Cut(text, ":")
	if u, err := user.Lookup(name); err == nil && name != "" {
		name = u.Uid
	}
	if g, err := user.LookupGroup(group); err == nil && group != "" {
		group = g.Gid
	}
	uid, knownUser := parseID(name)
	gid, knownGroup := parseID(group)
	o := &atomicfile.Owner{UID: uid, GID: gid}
	switch {
	case !knownUser:
		return nil, connect.UsageErrorf("--owner: there is no user %q; pass an existing name or a numeric ID", name)
	case !knownGroup:
		return nil, connect.UsageErrorf("--owner: there is no group %q; pass an existing name or a numeric ID", group)
	case uid < 0 && gid < 0:
		return nil, connect.UsageErrorf("--owner is %q; pass USER, USER:GROUP or :GROUP", text)
	}
	return o, nil
}

// parseID returns -1 for an empty string.
func parseID(text string) (id int, ok bool) {
	if text == "" {
		return -1, true
	}
	n, err := strconv.ParseUint(text, 10, 31)
	return int(n), err == nil
}

// assignableOwner returns the part of an owner that this process is certain to be allowed to set,
// or nil.
func assignableOwner(o *atomicfile.Owner) *atomicfile.Owner {
	if o == nil || os.Geteuid() == 0 {
		return o
	}
	if groups, _ := os.Getgroups(); slices.Contains(groups, o.GID) {
		return &atomicfile.Owner{UID: -1, GID: o.GID}
	}
	return nil
}

// override returns o with the IDs that flag sets. Either may be nil.
func override(o, flag *atomicfile.Owner) *atomicfile.Owner {
	if o == nil || flag == nil {
		return cmp.Or(flag, o)
	}
	merged := *flag
	if merged.UID < 0 {
		merged.UID = o.UID
	}
	if merged.GID < 0 {
		merged.GID = o.GID
	}
	return &merged
}
