//go:build !unix

package datadir

// writable always succeeds, because the only way to find out would be to create a file.
func writable(string) error { return nil }
