// Package longtest decides how long the long tests run. By default, as in go test ./..., they
// run for a short time, with random choices each time. If [Variable] is set, as in make check,
// they run completely. It also lets tests that mostly wait run beside each other.
package longtest

import (
	"flag"
	"os"
	"runtime"
	"strconv"
	"sync"
	"testing"
)

// Variable is the environment variable that makes long tests run completely.
const Variable = "WATCHCAST_TEST_LONG"

// On reports whether long tests run completely.
func On() bool { return os.Getenv(Variable) != "" }

// Pick returns long if long tests run completely, otherwise short.
func Pick[T any](short, long T) T {
	if On() {
		return long
	}
	return short
}

// Some returns the first n cases of a test with many similar ones, or all of them if long tests
// run completely.
func Some[T any](n int, cases []T) []T { return cases[:Pick(min(n, len(cases)), len(cases))] }

// AtOnce lets this many parallel tests of a package run for each processor, because they mostly wait: for processes,
// elections and disks. TestMain calls it before the flags are parsed, so a -parallel on the command line takes precedence.
func AtOnce(perProcessor int) {
	if err := flag.Set("test.parallel", strconv.Itoa(perProcessor*runtime.GOMAXPROCS(0))); err != nil {
		panic(err) // only outside of a test
	}
}

// Subtests runs subtests at the same time. It is for those that mostly wait: together they take one place among the
// parallel tests. With t.Parallel each would take a place of its own, and would start only after all top-level tests
// have started. The test must call Wait before it returns.
type Subtests struct{ sync.WaitGroup }

func (s *Subtests) Run(t *testing.T, name string, f func(*testing.T)) {
	s.Go(func() { t.Run(name, f) })
}
