//go:build !linux

package raftstore

import "os"

func dropCache(string) error { return nil }

func writtenSize(_ *os.File, size int64) int64 { return size }
