//go:build !linux

package atomicfile

import "os"

func readACL(string) (ACL, error) { return nil, nil }

func setACL(*os.File, ACL) error { return nil }

func admit(*os.File, int) {}
