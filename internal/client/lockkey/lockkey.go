// Package lockkey recognizes the keys of locks, which share prefixes with ordinary keys.
package lockkey

import (
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// IsLock reports whether a key is that of a lock's holder or of a waiter: NAME.lock.ID, with a TTL.
// The name alone proves nothing, because db.lock.timeout is an ordinary setting.
func IsLock(key string, ttl time.Duration) bool {
	return ttl != 0 && strings.HasSuffix(key[:max(strings.LastIndexByte(key, '.'), 0)], ".lock")
}

// IsUnwantedLock reports whether files, variables and bulk deletes skip a stored key that matches
// pattern. They skip a lock's key, unless the pattern spells out its token lock, as jobs.*.lock.*
// does. The Python and JavaScript clients have the same rule.
func IsUnwantedLock(pattern, key string, ttl time.Duration) bool {
	if !IsLock(key, ttl) {
		return false
	}
	tokens, at := strings.Split(pattern, "."), strings.Count(fanout.SubjectForm(key), ".")-1
	return at < 0 || at >= len(tokens) || tokens[at] != "lock"
}
