package kvapi

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/cores"
	"github.com/watchcast/watchcast/internal/server/panics"
)

const (
	longTurn   = time.Millisecond // how long a stream may keep the others waiting, for example because its client reads slowly
	maxHelpers = 16               // per sender; helpers start once as many replaced senders are still stuck
	helpTurns  = 64               // a helper exits after this many turns without a long one
)

// senders are the goroutines that send live events, at most one for every second core. If a change
// woke each stream's own goroutine, Raft's goroutines would wait behind thousands of them. Changes
// that arrive while a stream is queued share a write.
//
// A sender whose turn is long is replaced, and exits after that turn. Clients often stop reading
// together, as when their network fails, so a helper is then added too. Otherwise a thousand such
// clients would delay the others by over a second.
//
// A host that is merely busy also makes turns long. That costs a new goroutine, but adds no
// helpers, because those turns soon end. Senders exit when the queue is empty.
type senders struct {
	limit int

	mu          sync.Mutex
	first, last *job
	running     int // including helpers, but not the replaced senders

	replaced atomic.Int32 // senders that are still in their long turn
}

func newSenders() senders { return senders{limit: cores.Half()} }

// job is a stream as the senders see it.
type job struct {
	senders *senders
	step    func() (drained bool, err error) // calls are never concurrent, and none follows an error
	failed  func(error)                      // called in a new goroutine, with the error of step
	wakeups atomic.Int64                     // not 0 while the job is queued or running, or once it has failed
	next    *job

	goesFirst bool // it is queued ahead of the others
}

// wake ensures that step is called again. It does not block.
func (j *job) wake() {
	if j.wakeups.Add(1) == 1 {
		j.senders.push(j)
	}
}

func (j *job) run() {
	seen := j.wakeups.Load()
	var drained bool
	err := panics.Catch(func() (err error) { // net/http recovers only in handlers
		drained, err = j.step()
		return err
	})
	if err != nil {
		go j.failed(err)
	} else if !drained || j.wakeups.Add(-seen) > 0 {
		j.senders.push(j)
	}
}

func (s *senders) push(j *job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.first == nil:
		s.first, s.last = j, j
	case j.goesFirst:
		s.first, j.next = j, s.first
	default:
		s.last.next, s.last = j, j
	}
	if s.running < s.limit {
		s.running++
		go s.send()
	}
}

// pop returns the next job for a sender that has had some turns, or nil if it must exit.
func (s *senders) pop(turns int) *job {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.first
	if j == nil || turns >= helpTurns && s.running > s.limit {
		s.running--
		return nil
	}
	s.first, j.next = j.next, nil
	if s.first == nil {
		s.last = nil
	}
	return j
}

func (s *senders) send() {
	late := time.AfterFunc(time.Hour, s.replace)
	defer late.Stop()
	for turns := 0; ; turns++ {
		j := s.pop(turns)
		if j == nil {
			return
		}
		late.Reset(longTurn)
		j.run()
		if !late.Stop() {
			s.replaced.Add(-1)
			return
		}
	}
}

// replace takes the place of a sender whose turn is long. A few such senders may merely be busy,
// and helpers would add to the load.
func (s *senders) replace() {
	s.mu.Lock()
	if int(s.replaced.Add(1)) > maxHelpers*s.limit && s.running <= maxHelpers*s.limit {
		s.running++
		go s.send()
	}
	s.mu.Unlock()
	s.send()
}
