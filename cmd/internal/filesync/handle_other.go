//go:build !linux

package filesync

func fileHandle(string) string { return "" }
