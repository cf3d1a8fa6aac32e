package syscall

import _ "unsafe" // for go:linkname

// simSync replaces fsync and fdatasync. Package kernel sets it.
//
//go:linkname simSync
var simSync = func() error { return nil }

// simHides reports whether a file describes the real host.
func simHides(path string) bool {
	for _, dir := range [...]string{"/proc/", "/sys/", "/etc/"} {
		if len(path) > len(dir) && path[:len(dir)] == dir {
			return true
		}
	}
	return false
}
