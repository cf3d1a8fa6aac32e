package service

import (
	"context"

	"github.com/watchcast/watchcast/nats/protocol"
)

var errStopped = &protocol.Error{Code: protocol.CodeUnavailable, Description: "this node is no longer the leader; retry"}

// answerWrites waits for the results of writes and answers them, in the order in which the
// writes were proposed. They are applied in the same order.
func (s *Service) answerWrites(ctx context.Context) {
	for {
		select {
		case w := <-s.writes:
			s.answerWrite(w)
		case <-ctx.Done():
			for len(s.writes) > 0 {
				s.answerWrite(<-s.writes)
			}
			return
		}
	}
}

func (s *Service) answerWrite(w write) {
	revision, err := w.pending.Wait()
	if err != nil {
		s.fail(w.caller, err)
		return
	}
	s.answer(w.caller, protocol.Entry{Revision: revision})
	if s.changed != nil {
		s.changed(w.reply, w.changes, revision)
	}
}

// answerReads answers reads in batches. A batch consists of all reads that have arrived when the
// last batch is done. One proof of leadership, which begins after they arrived, is enough for
// all of them.
func (s *Service) answerReads(ctx context.Context) {
	batch := make([]read, 0, MaxReads)
	for {
		batch = batch[:0]
		select {
		case r := <-s.reads:
			batch = append(batch, r)
		case <-ctx.Done():
			for len(s.reads) > 0 {
				s.fail((<-s.reads).caller, errStopped)
			}
			return
		}
		for more := true; more && len(batch) < cap(batch); {
			select {
			case r := <-s.reads:
				batch = append(batch, r)
			default:
				more = false
			}
		}
		err := s.backend.Linearize(ctx)
		if err != nil && ctx.Err() != nil {
			err = errStopped
		}
		for _, r := range batch {
			switch {
			case r.listing != nil:
				s.startListing(ctx, r.listing, err)
			case err != nil:
				s.fail(r.caller, err)
			case r.get.history:
				s.startHistory(ctx, r)
			default:
				s.serveLookup(ctx, r.caller, s.backend, r.get)
			}
		}
		clear(batch)
	}
}

// startHistory replies to a history request in a new goroutine, so that other reads do not wait for its turn.
func (s *Service) startHistory(ctx context.Context, r read) {
	if s.histories.Load() >= MaxReads {
		s.fail(r.caller, s.tooManyReads())
		return
	}
	s.histories.Add(1)
	s.wg.Go(func() {
		defer s.histories.Add(-1)
		s.serveLookup(ctx, r.caller, s.backend, r.get)
	})
}
