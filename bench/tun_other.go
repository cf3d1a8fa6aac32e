//go:build !linux

package main

import (
	"errors"
	"os"
)

func openTUN(string, bool) (*os.File, string, error) { return nil, "", errors.ErrUnsupported }
