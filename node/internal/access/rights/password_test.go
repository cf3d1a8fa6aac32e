package rights

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

func hashedPassword(t *testing.T, password string) *Password {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return NewPassword(string(hash))
}

// blockBcrypt takes every slot, so that bcrypt cannot run until resume is called. Tests that use it
// cannot be parallel.
func blockBcrypt(t *testing.T) (resume func()) {
	for range cap(bcryptSlots) {
		bcryptSlots <- struct{}{}
	}
	resume = sync.OnceFunc(func() {
		for range cap(bcryptSlots) {
			<-bcryptSlots
		}
	})
	t.Cleanup(resume)
	return resume
}

// awaitWaiting waits until a number of logins are queued for bcrypt.
func awaitWaiting(t *testing.T, want int) {
	t.Helper()
	stacks := make([]byte, 4<<20)
	wait.Eventually(t, "the logins are waiting", func() bool {
		return strings.Count(string(stacks[:runtime.Stack(stacks, true)]), "timing.Acquire(") == want
	})
}

func wantCheck(t *testing.T, p *Password, password string, want error) {
	t.Helper()
	if err := p.Check(wait.Bounded(t), password); !errors.Is(err, want) {
		t.Errorf("Check(%q) = %v, want %v", password, err, want)
	}
}

// TestBcryptRunsOncePerPassword: neither an old password nor, once the right one is known, any
// other needs bcrypt again.
func TestBcryptRunsOncePerPassword(t *testing.T) {
	p := hashedPassword(t, "secret")
	resume := blockBcrypt(t)
	var logins sync.WaitGroup
	for range 300 {
		logins.Go(func() { wantCheck(t, p, "old", ErrWrongPassword) })
	}
	awaitWaiting(t, 300)
	resume()
	logins.Wait()
	if p.failures != 1 {
		t.Errorf("bcrypt runs = %d, want 1", p.failures)
	}
	resume = blockBcrypt(t)
	wantCheck(t, p, "old", ErrWrongPassword)
	resume()

	wantCheck(t, p, "secret", nil)
	blockBcrypt(t)
	wantCheck(t, p, "secret", nil)
	wantCheck(t, p, "never tried", ErrWrongPassword)
}

// TestGuessesDoNotQueueUp: logins behind many wrong passwords give up without a verdict, so that no
// backlog outlives its clients.
func TestGuessesDoNotQueueUp(t *testing.T) {
	p := hashedPassword(t, "secret")
	resume := blockBcrypt(t)
	results := make(chan error)
	for i := range 300 {
		go func() { results <- p.Check(t.Context(), fmt.Sprint("guess", i)) }()
	}
	awaitWaiting(t, 300)
	resume()
	count := make(map[error]int)
	for range 300 {
		count[wait.Receive(t, "a guess gets its result", results)]++
	}
	if count[ErrWrongPassword] != maxAhead || count[ErrUnchecked] != 300-maxAhead {
		t.Errorf("results = %v, want %d wrong and the rest unchecked", count, maxAhead)
	}
	wantCheck(t, p, "secret", nil)
}

func TestRememberedPasswordsAreBounded(t *testing.T) {
	p := hashedPassword(t, "secret")
	for i := range maxRemembered { // running bcrypt for each would take seconds
		p.wrong[digest{byte(i), byte(i >> 8)}] = true
	}
	wantCheck(t, p, "one more", ErrWrongPassword)
	if len(p.wrong) > maxRemembered {
		t.Errorf("remembered %d wrong passwords, want at most %d", len(p.wrong), maxRemembered)
	}
}

// TestCanceledLoginLeavesNoVerdict: a password whose login was canceled is checked again.
func TestCanceledLoginLeavesNoVerdict(t *testing.T) {
	p := hashedPassword(t, "secret")
	resume := blockBcrypt(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.Check(ctx, "secret"); !errors.Is(err, ErrUnchecked) {
		t.Errorf("canceled Check = %v, want %v", err, ErrUnchecked)
	}
	resume()
	wantCheck(t, p, "secret", nil)
}

// TestCacheAgreesWithBcrypt: a hash accepts several passwords, and whichever is cached must not
// lock out the others.
func TestCacheAgreesWithBcrypt(t *testing.T) {
	long := strings.Repeat("x", 72)
	candidates := []string{"", "\x00", "pw", "pw\x00", "pw\x00pw", "pwpw", long[1:], long, long + "a", long + "b"}
	for _, password := range []string{"pw", long[1:], long} {
		hash := hashedPassword(t, password).stored
		for _, first := range candidates {
			p := NewPassword(hash)
			for _, shown := range append([]string{first}, candidates...) {
				want := bcrypt.CompareHashAndPassword([]byte(hash), []byte(shown)) == nil
				if got := p.Check(t.Context(), shown) == nil; got != want {
					t.Errorf("hash of %q, after %q: accepts %q = %v, want %v", password, first, shown, got, want)
				}
			}
		}
		wantCheck(t, NewPassword(hash), hash, ErrWrongPassword)
	}
	wantCheck(t, NewPassword(long+"a"), long+"b", ErrWrongPassword) // plain passwords are not truncated
}

func TestThrottleDelaysOnlyFrequentRejections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		throttle, start := NewThrottle(), time.Now()
		for range 100 {
			throttle.Wait(t.Context())
		}
		if took := time.Since(start); took != 0 {
			t.Errorf("the first 100 rejections took %v, want 0", took)
		}
		throttle.Wait(t.Context())
		if took := time.Since(start); took != time.Second {
			t.Errorf("the next rejection took %v, want 1s", took)
		}
	})
}
