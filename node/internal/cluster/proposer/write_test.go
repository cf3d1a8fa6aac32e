package proposer

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
)

func TestRejectedWriteHoldsNothing(t *testing.T) {
	diskFailure := errors.New("the disk has failed")
	large := putOf("k", testQuota/4*3)
	for name, c := range map[string]struct {
		prepare func(*leader) error
		command fsm.Command
		want    error
		code    protocol.Code
	}{
		"invalid key": {nil, putOf("", 0), fanout.ErrBadKey, protocol.CodeBadRequest},
		"value limit": {nil, putOf("k", testMaxValue+1), fsm.ErrValueTooLarge, protocol.CodeTooLarge},
		"quota":       {nil, putOf("k", testQuota), fsm.ErrQuotaExceeded, protocol.CodeQuotaExceeded},
		"restore": {
			func(l *leader) error { return l.o.Restore.Close(l.t.Context()) },
			large, errs.ErrRestoring, protocol.CodeUnavailable,
		},
		"failed node": {
			func(l *leader) error { l.o.Life.Fail(diskFailure); return nil },
			large, diskFailure, protocol.CodeUnavailable,
		},
		"shutdown": {
			func(l *leader) error { return l.o.Consensus.Shutdown() },
			large, errs.ErrClosed, protocol.CodeUnavailable,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, func(t *testing.T, l *leader) {
				if c.prepare != nil {
					wantError(t, "the set-up", c.prepare(l), nil)
				}
				l.wantEntries(0, func() {
					wantError(t, "Write", l.write(c.command), c.want)
					wantError(t, "Start", errorOf(l.start(c.command).Wait()), coded(c.code))
				})
				l.wantHeld()
				wantError(t, "reserving the quota afterwards", errorOf(l.reserve(putOf("other", testQuota/2))), nil)
			})
		})
	}
}

// Raft keeps a command whose caller has left, so callers with short deadlines would otherwise
// bypass the limits.
func TestAbandonedWriteKeepsItsShare(t *testing.T) {
	withStalledLeader(t, func(t *testing.T, l *leader) {
		const size = testQuota / 4 * 3
		wantError(t, "a small put", l.write(putOf("small", 0)), errs.ErrUnknownOutcome)
		wantError(t, "a large put", l.write(putOf("large", size)), errs.ErrUnknownOutcome)
		l.wantHeld(putOf("small", 0), putOf("large", size))
		wantError(t, "reserving as much again", errorOf(l.reserve(putOf("other", size))), fsm.ErrQuotaExceeded)
		l.resume()
		l.o.Life.AwaitCalls()
		l.wantHeld()
	})
}

func TestStartKeepsTheOrderOfCalls(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		large, small := l.start(putOf("k", largeValue)), l.start(putOf("k", 0))
		second, err := small.Wait()
		wantError(t, "the small put", err, nil)
		if first, err := large.Wait(); err != nil || first >= second {
			t.Errorf("the earlier put returned %d, %v; want a revision below %d", first, err, second)
		}
	})
}

func TestWriteThatGetsNoTurnHasNoEffect(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		end := l.fill("caller")
		l.wantEntries(0, func() {
			soon, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := l.Write(soon, "caller", putOf("k", 0))
			if !errors.Is(err, errs.ErrBusy) || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, errs.ErrUnknownOutcome) {
				t.Errorf("a put that got no turn returned %v, want a timeout without an effect", err)
			}
			if _, err := l.Write(soon, "caller", putOf("k", 0)); errors.Is(err, errs.ErrBusy) {
				t.Errorf("a put after its deadline returned %v, on which callers retry", err)
			}
			fromNATS := l.send("caller", requestOf(0))
			retry := l.start(requestOf(0))
			time.AfterFunc(time.Second, l.depose)
			wantError(t, "a put that waited until the term ended", l.write(putOf("k", 0)), errs.ErrNotLeader)
			wantError(t, "one from NATS", errorOf((<-fromNATS).Wait()), coded(protocol.CodeUnavailable))
			wantError(t, "its retry", errorOf(retry.Wait()), coded(protocol.CodeUnavailable))
			wantError(t, "a later put", l.write(putOf("k", 0)), errs.ErrNotLeader)
			end()
		})
		l.wantHeld()
	})
}

// A write that starts just before its deadline would only have an unknown outcome.
func TestTurnLeavesTimeForTheCommit(t *testing.T) {
	for freedAfter, want := range map[time.Duration]error{50 * time.Second: nil, 55 * time.Second: errs.ErrBusy} {
		withLeader(t, func(t *testing.T, l *leader) {
			time.AfterFunc(freedAfter, l.fill("caller"))
			wantError(t, "with a turn after "+freedAfter.String()+" of a minute, a put", l.write(putOf("k", 0)), want)
			l.wantHeld()
		})
	}
}

// No flood may cost anyone a lock, even the flood's own sender.
func TestRenewalsSkipTheQueue(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		wantError(t, "a put", l.write(expiring("held", time.Hour)), nil)
		l.fill("caller")
		l.fill("client")
		for _, c := range []fsm.Command{renewalOf("held"), {Op: fsm.CommandBatch, Batch: []fsm.Command{renewalOf("held")}}} {
			wantError(t, "a renewal", l.write(c), nil)
			wantError(t, "one from NATS", errorOf(l.start(c).Wait()), nil)
		}
		wantError(t, "expiry", l.recordTime(), nil)
	})
}

func TestRenewalStaysBehindThePutOfItsKey(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		time.AfterFunc(time.Second, l.fill(service.Publishers))
		put, fromNATS := l.send(service.Publishers, expiring("k", time.Hour)), l.send("client", renewalOf("k"))
		wantError(t, "the renewal", l.write(renewalOf("k")), nil)
		wantError(t, "one from NATS", errorOf((<-fromNATS).Wait()), nil)
		wantError(t, "the put", errorOf((<-put).Wait()), nil)
	})
}

// The batches of a lock's holder check its key. A backlog of them must not cost it the lock.
func TestRenewalPassesChecksOfItsKey(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		wantError(t, "a put", l.write(expiring("held", time.Hour)), nil)
		end := l.fill("client")
		check := fsm.Command{Op: fsm.CommandCheck, Key: "held", IfRevision: new(l.o.Machine.Revision())}
		fenced := l.send("client", fsm.Command{Op: fsm.CommandBatch, Batch: []fsm.Command{putOf("k", 0), check}})
		wantError(t, "the renewal", l.write(renewalOf("held")), nil)
		fromNATS := l.send("client", renewalOf("held"))
		if len(fromNATS) == 0 {
			t.Error("a renewal from NATS waits behind a check of its key")
		}

		// A later check does not hide a waiting change.
		put := l.send("client", expiring("held", time.Hour))
		stale := l.send("client", fsm.Command{Op: fsm.CommandBatch, Batch: []fsm.Command{putOf("k", 0), check}})
		if !l.queue.conflicts(new(renewalOf("held"))) {
			t.Error("a renewal may pass a put of its key")
		}
		end()
		for _, started := range []<-chan service.Pending{fromNATS, fenced, put} {
			wantError(t, "a write", errorOf((<-started).Wait()), nil)
		}
		if errorOf((<-stale).Wait()) == nil {
			t.Error("the check passed the put of its key")
		}
	})
}

func TestRenewalsHaveReservedRoom(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		wantError(t, "a put", l.write(expiring("held", time.Hour)), nil)
		first := l.start(requestOf(1))
		skips := func(sender string) bool {
			p := <-l.send(sender, renewalOf("held"))
			wantError(t, "a renewal", errorOf(p.Wait()), nil)
			_, delayed := p.(service.Delayed)
			return delayed
		}
		l.skipping.Store(maxSkipping / 2)
		wantError(t, "a retry", errorOf(l.start(requestOf(1)).Wait()), coded(protocol.CodeBusy))
		if skips(service.Publishers) || !skips("client") {
			t.Error("want only the renewal that awaits a reply to use the reserve")
		}
		if l.skipping.Store(maxSkipping); skips("client") {
			t.Error("a renewal skipped the queue beyond the limit")
		}
		wantError(t, "the first attempt", errorOf(first.Wait()), nil)
	})
}
