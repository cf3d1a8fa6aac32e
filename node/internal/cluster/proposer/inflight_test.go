package proposer

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// requestOf returns a put with a request ID, which is the same for all of them.
func requestOf(size int) fsm.Command {
	c := putOf("k", size)
	c.RequestID = "id"
	return c
}

func TestRetrySharesTheFirstAttempt(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		l.wantEntries(1, func() {
			first := l.start(requestOf(largeValue))
			l.SetTime(time.Second) // the retry would get another stamp
			retry := l.start(requestOf(largeValue))
			if _, ok := retry.(service.Retry); !ok {
				t.Error("the second write is not marked as a retry")
			}
			l.wantHeld(requestOf(largeValue))
			wantError(t, "a retry through Write", l.write(requestOf(largeValue)), nil)
			want := l.o.Machine.Revision()
			for _, p := range []service.Pending{first, retry} {
				if got, err := p.Wait(); got != want || err != nil {
					t.Errorf("Wait returned %d, %v; want %d", got, err, want)
				}
			}
		})
		l.wantHeld()
		if left := len(l.attempts.byID); left != 0 {
			t.Errorf("%d attempts remain, want none", left)
		}
	})
}

func TestLateRetryOfALargeWriteIsNotProposed(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		want, err := l.start(requestOf(largeValue)).Wait()
		wantError(t, "the first put", err, nil)
		l.wantEntries(0, func() {
			if got, err := l.start(requestOf(largeValue)).Wait(); got != want || err != nil {
				t.Errorf("the retry returned %d, %v; want %d", got, err, want)
			}
			wantError(t, "a retry through Write", l.write(requestOf(largeValue)), nil)
		})
		wantError(t, "another value with the same ID", l.write(requestOf(largeValue-1)), fsm.ErrRequestReused)
		l.SetTime(l.Time() + fsm.RequestLifetime)
		if got, err := l.start(requestOf(largeValue)).Wait(); got <= want || err != nil {
			t.Errorf("a put with an expired ID returned %d, %v; want a revision above %d", got, err, want)
		}
		l.wantHeld()
	})
}

func TestReusedRequestIDIsNotARetry(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		first := l.start(requestOf(1))
		wantError(t, "another value with the same ID", l.write(requestOf(2)), fsm.ErrRequestReused)
		wantError(t, "the first put", errorOf(first.Wait()), nil)
	})
}

func TestRetrySharesAWaitingWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		end := l.fill("client")
		first, retry := l.send("client", requestOf(1)), <-l.send("reconnected", requestOf(1))
		reused := l.send("client", requestOf(2))
		l.wantEntries(2, func() {
			end()
			want, err := (<-first).Wait()
			if got, retryErr := retry.Wait(); got != want || err != nil || retryErr != nil {
				t.Errorf("the attempts returned %d, %v and %d, %v; want one revision", want, err, got, retryErr)
			}
			wantError(t, "another value with the same ID", errorOf((<-reused).Wait()), coded(protocol.CodeBadRequest))
		})
		l.wantHeld()
	})
}

// An HTTP client's retry waits behind the first attempt, which is in flight by then.
func TestRetryThatWaitedIsNotProposed(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		end := l.fill("client")
		first := l.send("client", requestOf(1))
		time.AfterFunc(time.Second, end)
		l.wantEntries(1, func() { wantError(t, "the retry", l.write(requestOf(1)), nil) })
		wantError(t, "the first attempt", errorOf((<-first).Wait()), nil)
		l.wantHeld()
	})
}
