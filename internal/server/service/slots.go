package service

import (
	"container/list"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// slots limits the lists that are being sent to [MaxListings].
//
// A free slot goes to the newest request. A node cannot see whether a caller has given up, and the
// longer a request has waited, the likelier that is. In the order of arrival, a long queue would
// serve only callers that have left, and their retries would keep it long.
type slots struct {
	mu      sync.Mutex
	taken   int
	waiting list.List // of chan struct{}, which is closed when the request gets a slot; newest last
}

var errNoSlot = &protocol.Error{Code: protocol.CodeBusy, Description: fmt.Sprintf("%d lists are open; retry later", MaxListings)}

// take takes a slot, for which it waits at most the given time.
func (s *slots) take(ctx context.Context, wait time.Duration) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken < MaxListings {
		s.taken++
		return nil
	}
	if wait <= 0 {
		return errNoSlot
	}
	granted := make(chan struct{})
	place := s.waiting.PushBack(granted)
	s.mu.Unlock()
	select {
	case <-granted:
	case <-time.After(wait):
	case <-ctx.Done():
	}
	s.mu.Lock()
	select {
	case <-granted:
		return nil
	default:
		s.waiting.Remove(place)
		return errNoSlot
	}
}

// retake returns a slot to a list that has released its own. It may exceed the limit, because a
// list that has started must not fail for lack of a slot. New requests wait in the meantime.
func (s *slots) retake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taken++
}

func (s *slots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if newest := s.waiting.Back(); newest != nil && s.taken <= MaxListings {
		close(s.waiting.Remove(newest).(chan struct{}))
	} else {
		s.taken--
	}
}

func (s *slots) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.taken
}
