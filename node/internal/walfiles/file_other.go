//go:build !linux

package walfiles

import "os"

func dropCache(string) error { return nil }

func writtenSize(_ *os.File, size int64) int64 { return size }
