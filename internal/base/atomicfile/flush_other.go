//go:build !linux

package atomicfile

import (
	"errors"
	"os"
)

func canSyncTogether(*os.File, int) bool { return false }

func syncFileSystem(*os.File) error { return errors.ErrUnsupported }
