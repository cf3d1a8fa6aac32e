package service

import (
	"context"
	"iter"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/follow"
	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// confirmForReplay precedes each chunk of a replay. A node that lags, is partitioned or has just
// restarted can have a value but not yet its purge. It can block, so the caller must not have a turn.
func (l *listings) confirmForReplay(ctx context.Context) error {
	began := time.Now()
	if last := l.confirmed.Load(); last != nil && began.Sub(*last) < follow.ProofLifetime {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, AwaitTime)
	defer cancel()
	if err := l.store.Linearize(ctx); err != nil {
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: "this node cannot confirm that it is current, so it may have missed a purge; retry"}
	}
	l.confirmed.Store(&began)
	return nil
}

// replayChunks yields the reply to a request with [protocol.HeaderReplay], up to a revision. It
// holds one chunk at a time.
func replayChunks(store Store, q *listingRequest, through uint64, limit int) iter.Seq[*chunk] {
	return func(yield func(*chunk) bool) {
		out, add := chunk{more: true}, appendTextEvent
		if q.encoding == protocol.Binary {
			out.encoding, add = protocol.Events, protocol.AppendEvent
		}
		var forms protocol.Forms
		var stopped error
		send := func(c chunk) error {
			if !yield(&c) {
				stopped = errEnough
			}
			return stopped
		}
		pause := func() error { return send(chunk{paused: true}) }
		addEntry := func(e *fanout.Event) error {
			var longer []byte
			if len(out.data) > 0 && len(e.Value) > limit {
				out.largeValue = len(e.Value)
			} else {
				longer = add(out.data, e)
			}
			if len(out.data) > 0 && (longer == nil || len(longer)+forms.SizeWith(e.Form) > limit) {
				full := out
				full.forms = forms.Take()
				out.data, out.largeValue = reusable(out.data), 0
				if err := send(full); err != nil {
					return err
				}
				longer = add(out.data, e)
			}
			forms.Add(e.Form)
			out.data, out.lastKey, out.lastRevision = longer, e.Key, e.Revision
			return nil
		}
		visit := func(e *fanout.Event) error {
			if q.prev && protocol.Previous(e) != nil {
				if err := addEntry(protocol.Previous(e)); err != nil {
					return err
				}
			}
			return addEntry(e)
		}
		// iter.Pull would pass a panic on, but without its stack.
		err := panics.Catch(func() error { return store.Replay(q.filter, *q.since, through, pause, visit) })
		if stopped == nil {
			out.more, out.forms, out.err = false, forms.Take(), err
			yield(&out)
		}
	}
}

func appendTextEvent(b []byte, e *fanout.Event) []byte {
	return protocol.AppendChange(b, protocol.ChangeOf(*e))
}

// pulledChunks is a [chunkSource] for the result of [iter.Pull].
type pulledChunks func() (*chunk, bool)

func (pulledChunks) ready() (chunk, bool) { return chunk{}, false }

func (pulledChunks) release() {}

func (next pulledChunks) encode() chunk {
	pulled, _ := next()
	c := *pulled
	pulled.data = nil // iter.Pull keeps its last element while the reply waits for the client
	return c
}
