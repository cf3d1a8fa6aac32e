//go:build !unix

package node

// isExposed returns false, because on this platform a file's mode does not show who can read it.
func isExposed(string) bool { return false }
