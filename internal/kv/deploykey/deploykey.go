// Package deploykey names the lock and the record of watchcast deploy.
package deploykey

import "strings"

// Lock returns the name of the lock under which the deploys of a prefix take turns.
func Lock(prefix string) string {
	team, _, _ := strings.Cut(prefix, ".")
	return "locks." + team + ".deploy"
}

// Record returns the key in which the deploys of a prefix keep their record.
func Record(prefix string) string { return Lock(prefix) + ".record." + prefix }

// PrefixOf is the inverse of [Record]. ok is false for any other key.
func PrefixOf(key string) (prefix string, ok bool) {
	if !strings.HasPrefix(key, "locks.") {
		return "", false
	}
	if tokens := strings.SplitN(key, ".", 5); len(tokens) == 5 && Record(tokens[4]) == key {
		return tokens[4], true
	}
	return "", false
}

// IsUnwantedRecord reports whether files, variables, timelines and reverts omit a key that matches
// pattern, because it is a record. A pattern can ask for records by spelling out their token, record.
func IsUnwantedRecord(pattern, key string) bool {
	if _, ok := PrefixOf(key); !ok {
		return false
	}
	const at = 3
	tokens := strings.Split(pattern, ".")
	return len(tokens) <= at || tokens[at] != "record"
}
