package datadir

import (
	"os"
	"path/filepath"
	"sync"
)

// Reclaimer makes the deletion of large files quick, by freeing their space in the background. That
// can take a millisecond per megabyte, if the file system discards the blocks.
type Reclaimer struct {
	// Shrink is called for each deleted file before it is closed.
	Shrink func(*os.File)

	pending    sync.RWMutex // held for reading for each file
	oneAtATime sync.Mutex
}

// Delete calls remove, which deletes the file at path.
func (r *Reclaimer) Delete(path string, remove func() error) error {
	held := holdSpace(path)
	err := remove()
	if held == nil {
		return err
	}
	r.pending.RLock()
	go func() {
		defer r.pending.RUnlock()
		r.oneAtATime.Lock()
		defer r.oneAtATime.Unlock()
		if err == nil {
			r.Shrink(held)
		}
		held.Close() // nothing was written, so an error does not matter
	}()
	return err
}

// Wait returns once the space of the deleted files is free.
func (r *Reclaimer) Wait() {
	r.pending.Lock()
	defer r.pending.Unlock()
}

// holdSpace opens a file, so that its space stays in use until it is closed. It returns nil if the
// disk may need that space.
func holdSpace(path string) *os.File {
	if !CanSpare(path) {
		return nil
	}
	f, _ := os.OpenFile(path, os.O_WRONLY, 0) // after an error, the deletion frees the space
	return f
}

// CanSpare reports whether the disk is known to have room for the next files even if the file at path
// stays a little longer. That excludes Windows, which cannot delete an open file.
func CanSpare(path string) bool {
	const room = 256 << 20
	free, unknown := FreeSpace(filepath.Dir(path))
	info, err := os.Stat(path)
	return unknown == nil && err == nil && free >= float64(room+2*info.Size())
}
