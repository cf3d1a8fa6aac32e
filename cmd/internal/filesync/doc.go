// Package filesync implements watchcast sync, which keeps a directory, a single file or a rendered template equal to the
// keys that match a pattern, and runs a command after each change. Files are replaced atomically.
package filesync
