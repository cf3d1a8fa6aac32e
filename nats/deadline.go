package nats

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/connection"
)

// fetchClock gets a reading before a large write, with an empty request that every node rejects.
func (c *Client) fetchClock(ctx context.Context, batch *batchSubjects, m *natsgo.Msg) error {
	if !c.clock.ShouldFetch(len(m.Data)) || int64(m.Size()) > c.o.Conn.MaxPayload() {
		return nil
	}
	probe := &natsgo.Msg{Subject: m.Subject, Header: natsgo.Header{protocol.HeaderProbe: {"clock"}}}
	_, err := c.exchange(ctx, &attempts{batch: batch}, probe)
	if errors.Is(err, &Error{Code: CodeBadRequest}) {
		return nil
	}
	return err
}

// errForgotten ends a write that cannot be retried safely.
var errForgotten = errors.New("the cluster no longer remembers the request, because of many newer ones or a restore")

// pendingWrite gives each attempt of a write its [protocol.Window], and tracks those that may take
// effect. Attempts without a reading are not tracked: a leader that checks windows rejects them, and
// with any other there is no deadline to wait for.
type pendingWrite struct {
	id       string
	targets  writeTargets
	lifetime protocol.Lifetime

	// Only for the goroutine that sends the attempts.
	first        protocol.FirstAttempt
	unanswered   []sentAttempt // those that no leader has rejected
	maybeApplied bool          // a leader has failed during an attempt
	redated      bool          // an attempt was rejected as forgotten, so later ones date first by a recent reading
	forgottenIn  string        // the era in which the store accepts no more attempts that date from first, or ""

	// Room for the usual slices, which would each need an allocation.
	room struct {
		id, author, window [1]string
		unanswered         [1]sentAttempt
	}

	// Shared with the caller, who may give up while an attempt is being sent.
	mu      sync.Mutex
	until   time.Time     // when the last attempt expires
	settled bool          // no attempt can take effect any more
	done    chan struct{} // closed when it is settled; nil unless the write was abandoned
}

type sentAttempt struct {
	reply   string // its reply subject
	era     string // of its deadline
	at      time.Time
	redated bool
}

// newHeader returns the headers that all attempts share.
func (w *pendingWrite) newHeader(author string) natsgo.Header {
	w.room.id[0], w.room.author[0] = inHeader(w.id), author
	return natsgo.Header{protocol.HeaderRequestID: w.room.id[:], protocol.HeaderAuthor: w.room.author[:]}
}

// stamp sets the window of the next attempt, and returns the era of its deadline, or "" if it has
// none. It fails if an earlier attempt may have taken effect, and the store could no longer tell.
func (w *pendingWrite) stamp(ctx context.Context, clock *protocol.Clock, now time.Time, m *natsgo.Msg) (era string, err error) {
	if w.forgotten() {
		if w.inDoubt() {
			// An attempt of that era may date the write a little later, and still be accepted.
			if !slices.ContainsFunc(w.unanswered, func(a sentAttempt) bool { return a.era == w.forgottenIn }) {
				w.settle()
			}
			return "", errForgotten
		}
		w.first, w.redated, w.forgottenIn = protocol.FirstAttempt{}, false, ""
	}
	deadline := w.lifetime.Deadline(ctx, now)
	window := clock.Attempt(&w.first, now, deadline)
	if !window.Ask {
		w.mu.Lock()
		w.until = deadline
		w.mu.Unlock()
	}
	w.room.window[0] = window.String()
	m.Header[protocol.HeaderWindow] = w.room.window[:]
	return window.Until.Era, nil
}

// noteSent records an attempt that has a deadline.
func (w *pendingWrite) noteSent(attempt sentAttempt) {
	if w.unanswered == nil {
		w.unanswered = w.room.unanswered[:0]
	}
	attempt.redated = w.redated
	w.unanswered = append(w.unanswered, attempt)
}

// noteReply records what has become of an attempt. err is the error in the reply, or nil.
func (w *pendingWrite) noteReply(reply *natsgo.Msg, err error) {
	if isRemembered(err) { // any other attempt gets the same result
		w.settle()
		return
	}
	i := slices.IndexFunc(w.unanswered, func(a sentAttempt) bool { return a.reply == reply.Subject })
	switch {
	case errors.Is(err, ErrUnknownOutcome), errors.Is(err, &Error{Code: CodeInternal}):
		w.maybeApplied = w.maybeApplied || !w.first.IsZero()
	case i < 0:
	case errors.Is(err, ErrUnavailable) && !strings.HasPrefix(reply.Header.Get(protocol.HeaderClock), w.unanswered[i].era+" "):
		// A former leader has replied, and the current one may have received the attempt as well.
	default:
		attempt := w.unanswered[i]
		w.unanswered = slices.Delete(w.unanswered, i, i+1)
		if late, ok := errors.AsType[*protocol.LateError](err); ok {
			w.lifetime.Extend(attempt.at)
			if late.Forgotten {
				w.noteForgotten(attempt)
			}
		}
	}
}

// noteForgotten records that the store may have dropped the requests from when an attempt dates the
// write. An old reading dates it much too early, so a write that cannot start over first tries the
// reading in that reply.
func (w *pendingWrite) noteForgotten(attempt sentAttempt) {
	if attempt.redated || !w.inDoubt() {
		w.forgottenIn = attempt.era
	}
	w.redated = true
}

func (w *pendingWrite) forgotten() bool { return w.forgottenIn != "" }

// inDoubt reports whether an attempt with a deadline may have taken effect, or may still do so.
func (w *pendingWrite) inDoubt() bool { return w.maybeApplied || len(w.unanswered) > 0 }

// noteDenied records that the NATS server has not delivered the attempt with a reply subject.
func (w *pendingWrite) noteDenied(reply string) {
	w.unanswered = slices.DeleteFunc(w.unanswered, func(a sentAttempt) bool { return a.reply == reply })
}

// isRemembered reports whether a result is that of the state machine, which stores it under the
// request ID.
func isRemembered(err error) bool {
	return err == nil || errors.Is(err, ErrConflict) || errors.Is(err, ErrNotFound)
}

// rejectsAttempt reports whether a node has turned down one attempt for good, without storing that
// result. Another attempt can still take effect, for example once the store has room.
func rejectsAttempt(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code != CodeInternal && !isRemembered(err) && !isLate(err) && !isRetryable(err) && !errors.Is(err, ErrNotSent)
}

func isLate(err error) bool {
	_, late := errors.AsType[*protocol.LateError](err)
	return late
}

// settle records that no attempt can take effect any more.
func (w *pendingWrite) settle() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.settled && w.done != nil {
		close(w.done)
	}
	w.settled = true
}

// remaining returns for how long an attempt may still take effect.
func (w *pendingWrite) remaining() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.settled {
		return 0
	}
	return max(time.Until(w.until), 0)
}

// finish drops o, after a write has failed. If attempts may still take effect, it first reads their
// replies in the background, so that the next write need not wait for their deadline.
func (w *pendingWrite) finish(c *Client, o *connection.Reply) {
	if len(w.unanswered) == 0 {
		w.settle()
	}
	if w.remaining() == 0 {
		o.Drop()
		return
	}
	go func() {
		defer o.Drop()
		expired := time.NewTimer(w.remaining())
		defer expired.Stop()
		for len(w.unanswered) > 0 && w.remaining() > 0 {
			select {
			case m := <-o.Messages:
				if err := protocol.AnswerError(m); err != nil || m.Header.Get(protocol.HeaderRev) != "" { // from a node
					w.noteReply(m, err)
				}
			case <-expired.C:
			case <-o.ConnClosed:
				return
			case <-c.closing.Done():
				return
			}
		}
		w.settle()
	}()
}
