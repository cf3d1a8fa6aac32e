package service

import (
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Two shortcuts let package lock acquire a free lock sooner; see [protocol.HeaderDryRun] and
// [protocol.HeaderAlone].

// canConfirmDryRun reports whether a renewal is a dry run that needs no log entry.
func (s *Service) canConfirmDryRun(req *nats.Msg) bool {
	return req.Header.Get(protocol.HeaderDryRun) == "true" && s.store.CheckWritable() == nil
}

func (s *Service) answerAlone(c caller, revision uint64) {
	s.sendWithClock(c, nats.Header{protocol.HeaderRev: {strconv.FormatUint(revision, 10)}, protocol.HeaderAlone: {"true"}}, nil)
}

// isAlone reports whether the key that a put has written at a revision is the only contender for
// its lock. That needs no proof of leadership: the state includes the put, and any later contender
// gets a higher revision. False is always safe, because the client then lists the contenders.
func (s *Service) isAlone(subject string, revision uint64) bool {
	form, isPut := strings.CutPrefix(subject, s.subjects.KV+".put.")
	if !isPut {
		return false
	}
	key, err := fanout.ParseSubjectForm(form)
	if err != nil || !strings.HasSuffix(withoutLastToken(key), ".lock.") {
		return false
	}
	filter, err := fanout.PatternFilter(withoutLastToken(form) + ">") // a * would have to skip any number of nested keys
	if err != nil {
		return false
	}
	contenders, err := s.store.List(filter)
	if err != nil {
		return false
	}
	// A retry gets the revision of its first attempt, although the key may be gone by now.
	if first, ok := contenders.Next(); !ok || first.Key != key || first.Revision != revision {
		return false
	}
	_, more := contenders.Next()
	return !more
}

func withoutLastToken(s string) string { return s[:strings.LastIndexByte(s, '.')+1] }
