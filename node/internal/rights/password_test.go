package rights

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

const here, elsewhere = "192.0.2.1:1", "192.0.2.2:1"

func hashedPassword(t *testing.T, password string) *Password {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return NewPassword(string(hash))
}

// blockBcrypt takes every slot, so that bcrypt cannot run until resume is called. Tests that use it cannot be parallel.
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

func awaitWaiting(t *testing.T, p *Password, want int) {
	t.Helper()
	wait.Eventually(t, "the logins are waiting", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		waiting := 0
		for _, g := range p.guesses {
			waiting += g.waiting
		}
		return waiting == want
	})
}

func wantCheck(t *testing.T, p *Password, password, address string, want error) {
	t.Helper()
	if err := p.Check(wait.Bounded(t), password, address); !errors.Is(err, want) {
		t.Errorf("Check(%q) = %v, want %v", password, err, want)
	}
}

// TestBcryptRunsOncePerPassword: neither an old password nor, once the right one is known, any other needs bcrypt again.
func TestBcryptRunsOncePerPassword(t *testing.T) {
	p := hashedPassword(t, "secret")
	resume := blockBcrypt(t)
	var logins sync.WaitGroup
	for range 300 {
		logins.Go(func() { wantCheck(t, p, "old", here, ErrWrongPassword) })
	}
	awaitWaiting(t, p, 300)
	resume()
	logins.Wait()
	if p.failures != 1 {
		t.Errorf("bcrypt runs = %d, want 1", p.failures)
	}
	resume = blockBcrypt(t)
	wantCheck(t, p, "old", here, ErrWrongPassword)
	resume()

	wantCheck(t, p, "secret", here, nil)
	blockBcrypt(t)
	wantCheck(t, p, "secret", here, nil)
	wantCheck(t, p, "never tried", here, ErrWrongPassword)
}

// TestRightPasswordOvertakesGuesses: while nothing is cached and 300 different wrong passwords wait, the right one goes
// first if it comes from another host, or if it is tried more than once.
func TestRightPasswordOvertakesGuesses(t *testing.T) {
	for name, addresses := range map[string][]string{"another host": {elsewhere}, "two attempts": {here, here}} {
		t.Run(name, func(t *testing.T) {
			p := hashedPassword(t, "secret")
			resume := blockBcrypt(t)
			var logins sync.WaitGroup
			for i := range 300 {
				logins.Go(func() { wantCheck(t, p, fmt.Sprint("guess", i), here, ErrWrongPassword) })
			}
			awaitWaiting(t, p, 300)
			for _, address := range addresses {
				logins.Go(func() { wantCheck(t, p, "secret", address, nil) })
			}
			awaitWaiting(t, p, 300+len(addresses))
			resume()
			logins.Wait()
			if p.failures != 1 {
				t.Errorf("wrong passwords checked first = %d, want only the one that had started", p.failures)
			}
		})
	}
}

// TestGuessesDoNotQueueUp: logins that are overtaken give up without a verdict, so that no backlog outlives its clients.
func TestGuessesDoNotQueueUp(t *testing.T) {
	p := hashedPassword(t, "secret")
	resume := blockBcrypt(t)
	results := make(chan error)
	for i := range 300 {
		go func() { results <- p.Check(t.Context(), fmt.Sprint("guess", i), here) }()
	}
	awaitWaiting(t, p, 300)
	resume()
	count := make(map[error]int)
	for range 300 {
		count[<-results]++
	}
	if count[ErrWrongPassword] != maxOvertaken || count[ErrUnchecked] != 300-maxOvertaken {
		t.Errorf("results = %v, want %d wrong and the rest unchecked", count, maxOvertaken)
	}
}

// TestCanceledLoginsAreBounded: a login that is canceled leaves no verdict, and only a limited record.
func TestCanceledLoginsAreBounded(t *testing.T) {
	p := hashedPassword(t, "secret")
	resume := blockBcrypt(t)
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error)
	go func() { result <- p.Check(ctx, "secret", here) }()
	awaitWaiting(t, p, 1)
	cancel()
	if err := <-result; !errors.Is(err, ErrUnchecked) || p.failures != 0 {
		t.Errorf("canceled Check = %v after %d failures, want %v after none", err, p.failures, ErrUnchecked)
	}
	for i := range 2 * maxRemembered {
		_ = p.Check(ctx, fmt.Sprint(i), fmt.Sprintf("host%d:1", i))
	}
	if len(p.guesses) > maxRemembered || len(p.hosts) > maxRemembered {
		t.Errorf("remembered %d guesses and %d hosts, want at most %d", len(p.guesses), len(p.hosts), maxRemembered)
	}
	resume()
	wantCheck(t, p, "secret", here, nil)
}

// TestCacheAgreesWithBcrypt: a hash accepts several passwords, and whichever is cached must not lock out the others.
func TestCacheAgreesWithBcrypt(t *testing.T) {
	long := strings.Repeat("x", 72)
	candidates := []string{"", "\x00", "pw", "pw\x00", "pw\x00pw", "pwpw", long[1:], long, long + "a", long + "b"}
	for _, password := range []string{"pw", long[1:], long} {
		hash := hashedPassword(t, password).stored
		for _, first := range candidates {
			p := NewPassword(hash)
			for _, shown := range append([]string{first}, candidates...) {
				want := bcrypt.CompareHashAndPassword([]byte(hash), []byte(shown)) == nil
				if got := p.Check(t.Context(), shown, here) == nil; got != want {
					t.Errorf("hash of %q, after %q: accepts %q = %v, want %v", password, first, shown, got, want)
				}
			}
		}
		wantCheck(t, NewPassword(hash), hash, here, ErrWrongPassword)
	}
	wantCheck(t, NewPassword(long+"a"), long+"b", here, ErrWrongPassword) // plain passwords are not truncated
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
