//go:build !unix

package node

// saferMode returns "", because on this platform a file's mode does not show who can read it.
func saferMode(string) string { return "" }
