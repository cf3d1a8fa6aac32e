package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// CheckExisting returns the reason why files cannot be created in a directory, or nil. It changes nothing.
func CheckExisting(path string) error {
	info, err := os.Stat(path)
	if err == nil && !info.IsDir() {
		err = &fs.PathError{Op: "open", Path: path, Err: syscall.ENOTDIR}
	}
	if err == nil {
		err = writable(path)
	}
	return err
}

// Check returns the reason why the node cannot use the directory at path, or nil. The directory need
// not exist. Check changes nothing, and does not look whether another process uses the directory.
func Check(path, node string) error {
	there := path
	info, err := os.Stat(there)
	// Open creates missing directories, so look at the first parent that exists.
	for errors.Is(err, fs.ErrNotExist) && filepath.Dir(there) != there {
		there = filepath.Dir(there)
		info, err = os.Stat(there)
	}
	if err == nil && !info.IsDir() {
		err = syscall.ENOTDIR
	}
	if err == nil {
		err = writable(there)
	}
	if err != nil {
		return fmt.Errorf("%w %s: not writable; check its owner and permissions: %s: %w", errs.ErrDataDir, path, there, err)
	}
	if _, err := readIdentity((&Dir{Path: path}).Identity(), node); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
