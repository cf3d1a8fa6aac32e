package health

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestRenewalIsNoProblem: a certificate and its key do not match for a few seconds during every
// renewal. Only a rejection that lasts is a problem, and only until it is fixed.
func TestRenewalIsNoProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var check fileCheck
		var file atomic.Value
		file.Store("")
		go check.run(ctx, func() string { return file.Load().(string) })
		after := func(rejected string, d time.Duration) string {
			file.Store(rejected)
			time.Sleep(d)
			synctest.Wait()
			return check.problem()
		}
		for range 3 {
			if problem := after("TLS files", 4*time.Second) + after("", 2*time.Second); problem != "" {
				t.Fatalf("a renewal shows the problem %q", problem)
			}
		}
		if problem := after("users file", 7*time.Second); !strings.Contains(problem, "users file") {
			t.Errorf("after 7 s, the problem is %q; want one that names the users file", problem)
		}
		if problem := after("", 2*time.Second); problem != "" {
			t.Errorf("after the fix, the problem is still %q", problem)
		}
	})
}

// TestHungFileDoesNotBlockClose: certificates and tokens may be on a network file system, where a
// read can block forever.
func TestHungFileDoesNotBlockClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		var reading, returned atomic.Bool
		go func() {
			new(fileCheck).run(ctx, func() string {
				reading.Store(true)
				<-t.Context().Done()
				return ""
			})
			returned.Store(true)
		}()
		time.Sleep(10 * time.Second)
		if !reading.Load() || !returned.Load() {
			t.Errorf("a read has begun = %v, the check has ended = %v; want both", reading.Load(), returned.Load())
		}
	})
}
