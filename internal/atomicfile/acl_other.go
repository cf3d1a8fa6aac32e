//go:build unix && !linux

package atomicfile

import "os"

func hasACL(string) bool { return false }

func copyACL(*os.File, string) error { return nil }
