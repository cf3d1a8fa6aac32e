package keyfile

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

// IsUnwantedLock reports whether files and variables omit a stored key that matches pattern. They
// omit a lock's key, unless the pattern spells out its token lock, as jobs.*.lock.* does.
func IsUnwantedLock(pattern, key string, ttl time.Duration) bool {
	if !IsLock(key, ttl) {
		return false
	}
	tokens, at := strings.Split(pattern, "."), strings.Count(fanout.SubjectForm(key), ".")-1
	return at < 0 || at >= len(tokens) || tokens[at] != "lock"
}

// DeployLock returns the name of the lock under which the deploys of a prefix take turns.
func DeployLock(prefix string) string {
	team, _, _ := strings.Cut(prefix, ".")
	return "locks." + team + ".deploy"
}

// DeployRecord returns the key in which the deploys of a prefix keep their record.
func DeployRecord(prefix string) string { return DeployLock(prefix) + ".record." + prefix }

// DeployedPrefix is the inverse of [DeployRecord]. ok is false for any other key.
func DeployedPrefix(key string) (prefix string, ok bool) {
	if !strings.HasPrefix(key, "locks.") {
		return "", false
	}
	if tokens := strings.SplitN(key, ".", 5); len(tokens) == 5 && DeployRecord(tokens[4]) == key {
		return tokens[4], true
	}
	return "", false
}

// IsUnwantedRecord reports whether files and variables omit a key that matches pattern, because it is
// a deploy's record. As with locks, a pattern can ask for those by spelling out their token, record.
func IsUnwantedRecord(pattern, key string) bool {
	if _, ok := DeployedPrefix(key); !ok {
		return false
	}
	const at = 3
	tokens := strings.Split(pattern, ".")
	return len(tokens) <= at || tokens[at] != "record"
}
