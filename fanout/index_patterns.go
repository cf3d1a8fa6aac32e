package fanout

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server/gsl"
)

// patternIndex finds the watchers of patterns. It uses the subject matcher of nats-server, so a
// pattern means the same in this process and in NATS subscriptions.
//
// The matcher calls back with its lock held. So match only collects the watchers, and the
// dispatcher delivers afterwards. The matcher does not validate patterns, so they must be checked
// before.
type patternIndex struct {
	matcher interface { // a matcher; see keyMatcher for why it is an interface
		Insert(pattern string, w *watcher) error
		Remove(pattern string, w *watcher) error
		Count() uint32
		collect(subject string, buf []*watcher) []*watcher
	}
	count atomic.Int64 // number of watchers in matcher

	mu         sync.Mutex
	everything atomic.Pointer[watcher] // first watcher of >; written with mu held
}

type matcher struct{ *gsl.GenericSublist[*watcher] }

// collect appends to buf the watchers whose patterns match a subject.
func (m matcher) collect(subject string, buf []*watcher) []*watcher {
	m.Match(subject, func(w *watcher) { buf = append(buf, w) })
	return buf
}

const everyKey = ">"

func (x *patternIndex) add(w *watcher) {
	if w.filter != everyKey {
		if err := x.matcher.Insert(w.filter, w); err != nil {
			panic(fmt.Sprintf("fanout: bug: the matcher rejects the valid pattern %q: %v", w.filter, err))
		}
		x.count.Add(1)
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.everything.Store(w.link(x.everything.Load()))
}

func (x *patternIndex) remove(w *watcher) {
	if w.filter != everyKey {
		if err := x.matcher.Remove(w.filter, w); err == nil {
			x.count.Add(-1)
		}
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.everything.Store(w.unlink(x.everything.Load()))
}

// any reports whether there are watchers of patterns other than >.
func (x *patternIndex) any() bool { return x.count.Load() > 0 }

// match appends to buf the watchers of patterns other than > that match the subject form of key.
func (x *patternIndex) match(key string, buf []*watcher) []*watcher {
	return x.matcher.collect(SubjectForm(key), buf)
}
