//go:build !unix

package filesync

import "os"

// stampOf returns the stamp of a file, or the zero stamp if it cannot.
func stampOf(path string) stamp {
	info, err := os.Lstat(path)
	if err != nil {
		return stamp{}
	}
	return stamp{size: info.Size(), changed: info.ModTime().UnixNano()}
}
