// Package slashhint advises users of etcd and Consul, who expect a pattern with a trailing slash to match a directory.
package slashhint

import "strings"

// For returns advice to append to a message that pattern matches no key, or "" unless pattern ends with a slash.
func For(pattern string) string {
	if !strings.HasSuffix(pattern, "/") {
		return ""
	}
	return "; only dots separate tokens, so name keys like app.color, and match them with 'app.>'"
}
