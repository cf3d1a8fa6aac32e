// Package longtest controls the length of long tests. By default, as in go test ./..., they run a
// short random sample. If [Variable] is set, as in make full, they run at full length. The package
// also keeps tests from the race detector, and lets tests that mostly wait run concurrently.
package longtest

import (
	"flag"
	"os"
	"runtime"
	"strconv"
	"sync"
	"testing"
)

// Variable is the environment variable that makes long tests run at full length.
const Variable = "WATCHCAST_TEST_LONG"

// On reports whether long tests run at full length.
func On() bool { return os.Getenv(Variable) != "" }

// Pick returns long if long tests run at full length, and otherwise short.
func Pick[T any](short, long T) T {
	if On() {
		return long
	}
	return short
}

// Some returns the first n of many similar test cases, or all of them if long tests run at full
// length.
func Some[T any](n int, cases []T) []T { return cases[:Pick(min(n, len(cases)), len(cases))] }

// SkipRace marks a long test that the race detector would slow down by minutes, or in which it has
// nothing to find. make unraced searches the source for these calls, and runs their tests without
// the detector, so call it directly from a top-level test, in its first line.
func SkipRace(t *testing.T, reason string) {
	t.Helper()
	if race {
		t.Skip("runs without the race detector, because it", reason)
	}
}

// SetParallel lets a package run this many parallel tests per core, because they mostly wait for
// processes, elections and disks. TestMain calls it before the flags are parsed, so -parallel on
// the command line takes precedence.
func SetParallel(perCore int) {
	if err := flag.Set("test.parallel", strconv.Itoa(perCore*runtime.GOMAXPROCS(0))); err != nil {
		panic(err) // only outside of a test
	}
}

// Subtests runs subtests that mostly wait concurrently, within one slot of the parallel tests. With
// t.Parallel each would take its own slot, and would start only after all top-level tests have
// started. The test must call Wait before it returns.
type Subtests struct{ sync.WaitGroup }

func (s *Subtests) Run(t *testing.T, name string, f func(*testing.T)) {
	s.Go(func() { t.Run(name, f) })
}
