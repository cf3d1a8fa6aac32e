package service

import (
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

type write struct {
	caller
	changes []protocol.Operation // for Options.Changed
	pending Pending
}

// write handles a put, delete or renewal; o specifies which, and known lists the headers that it
// accepts.
func (s *Service) write(req *nats.Msg, o protocol.Operation, known []string) {
	s.noteArrival(req)
	if o.Kind != protocol.OpRenew && s.shed(req) { // a renewal skips the queue
		return
	}
	id, err := s.parseWrite(req, &o, known)
	if err != nil {
		s.reject(req, err)
		return
	}
	if o.Kind == protocol.OpRenew && s.canConfirmDryRun(req) {
		s.answer(callerOf(req), protocol.Entry{})
		return
	}
	var changes []protocol.Operation
	if s.changed != nil {
		changes = []protocol.Operation{o}
	}
	s.admit(req, changes, Write{Operation: o, RequestID: id})
}

func (s *Service) batch(req *nats.Msg) {
	s.noteArrival(req)
	if s.shed(req) {
		return
	}
	operations, id, err := s.parseBatch(req)
	if err != nil {
		s.reject(req, err)
		return
	}
	s.admit(req, operations, Write{Batch: operations, RequestID: id})
}

// admit passes a write to the store, and arranges for its reply.
func (s *Service) admit(req *nats.Msg, changes []protocol.Operation, proposal Write) {
	var err error
	if proposal.Window, err = s.windowOf(req); err != nil {
		s.reject(req, err)
		return
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.stopped {
		s.reject(req, errStopped)
		return
	}
	w := &write{caller: callerOf(req)}
	if s.changed != nil {
		w.changes = changes
	}
	proposal.Sender = SenderOf(req.Reply)
	s.unstarted.Add(1)
	s.store.Propose(proposal, func(p Pending, err error) {
		defer s.unstarted.Done()
		if err != nil {
			s.fail(w.caller, err)
			return
		}
		w.pending = p
		s.queueReply(w)
	})
}

// SenderOf returns the sender of a request: its inbox, which is the reply subject without the last
// token. NATS clients have one for each connection.
func SenderOf(reply string) string {
	if reply == "" {
		return Publishers
	}
	return reply[:strings.LastIndexByte(reply, '.')+1]
}

// windowOf returns the window of a write. If the client asks for the clock, and there is one, it
// returns the error whose reply carries it.
func (s *Service) windowOf(req *nats.Msg) (protocol.Window, error) {
	window, err := protocol.ParseWindow(valuesOf(req, protocol.HeaderWindow))
	if window.Ask && s.clock.header() != nil {
		return window, &protocol.LateError{}
	}
	return window, err
}

// queueReply passes a proposed write to a goroutine that waits for its result.
func (s *Service) queueReply(w *write) {
	switch w.pending.(type) {
	case Retry:
		for i := range w.changes {
			w.changes[i].Value = nil
		}
	case Delayed:
	default:
		s.writes <- w
		return
	}
	s.wg.Go(func() { s.replyToWrite(w) })
}

// replyToWrites waits for the results of writes and replies, in the order in which they were
// proposed and applied.
func (s *Service) replyToWrites() {
	for w := range s.writes {
		s.replyToWrite(w)
	}
}

func (s *Service) replyToWrite(w *write) {
	revision, err := w.pending.Wait()
	if err != nil {
		s.fail(w.caller, err)
		return
	}
	if w.wantsAlone && s.isAlone(w.subject, revision) {
		s.answerAlone(w.caller, revision)
	} else {
		s.answer(w.caller, protocol.Entry{Revision: revision})
	}
	if s.changed != nil {
		s.changed(w.reply, w.changes, revision)
	}
}
