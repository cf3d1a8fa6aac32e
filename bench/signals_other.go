//go:build !unix

package main

import "syscall"

// Windows has no such signals, so sending these fails.
const freezeSignal, thawSignal = syscall.Signal(-1), syscall.Signal(-1)
