package fanout

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server/gsl"
)

// Registry holds the watchers. Any goroutine may register watchers, and one [Dispatcher] delivers
// events to them.
type Registry struct {
	options RegistryOptions

	// Watchers of one key are in a lock-free index by key, those of > in a list and those of other
	// patterns in a matcher. A kind of watcher that does not exist costs an event nothing.
	keys     *keyIndex[watcher]
	patterns patternIndex
	roster   roster // all watchers
	progress roster // watchers made with WithProgress
	contexts contexts

	byteLimits byteLimits // of watchers made with WithBufferBytes and DropOldest

	count            atomic.Int64         // watchers, including those being registered
	keyWatchers      atomic.Int64         // watchers of one key
	progressWatchers atomic.Int64         // watchers made with WithProgress
	feed             atomic.Pointer[feed] // set by NewDispatcher
	stats            counters

	closeMu sync.RWMutex // read-locked by each registration
	closed  bool
}

// NewRegistry returns an empty registry. The error wraps [ErrBadOption].
func NewRegistry(o RegistryOptions) (*Registry, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	return &Registry{
		options:  o,
		keys:     newKeyIndex[watcher](),
		patterns: patternIndex{matcher: matcher{gsl.NewSublist[*watcher]()}},
		roster:   roster{slot: func(w *watcher) *int32 { return &w.slot }},
		progress: roster{slot: func(w *watcher) *int32 { return &w.extra.progressSlot }},
	}, nil
}

// WatchKey registers a watcher of one key. key is the key itself, not its subject form. From the moment that
// WatchKey returns, the watcher receives every change of the key above [Watcher.Start], or a [Lagged] event
// in its place. When ctx is done, the watcher closes and drops its buffer. Any goroutine may call WatchKey.
// It never waits, except for RegistryOptions.Snapshot ([WithInitial]).
//
// The error wraps [ErrBadKey], [ErrBadOption], [ErrTooManyWatchers] or [ErrClosed], or is the cause of ctx.
// With [FromRevision] it may be a [*CompactedError]. With [WithInitial] it may wrap [ErrSnapshot], or be the
// error of RegistryOptions.Snapshot.
func (r *Registry) WatchKey(ctx context.Context, key string, opts ...WatchOption) (*Watcher, error) {
	if err := CheckKey(key); err != nil {
		return nil, err
	}
	return r.register(ctx, &watcher{registry: r, filter: strings.Clone(key)}, opts)
}

// Watch registers a watcher of all keys that match pattern, for example "app.color", "app.*", "app.>" or ">";
// see [CheckPattern]. It otherwise behaves like [Registry.WatchKey]. The error may also wrap [ErrBadPattern].
func (r *Registry) Watch(ctx context.Context, pattern string, opts ...WatchOption) (*Watcher, error) {
	pattern = PlainBlanks(pattern)
	if err := CheckPattern(pattern); err != nil {
		return nil, err
	}
	w := &watcher{registry: r}
	if literal(pattern) {
		w.filter, _ = ParseSubjectForm(strings.Clone(pattern)) // no error: CheckPattern has parsed it
	} else {
		w.filter = strings.Clone(pattern)
		w.flags.set(isPattern, true)
	}
	return r.register(ctx, w, opts)
}

func (r *Registry) register(ctx context.Context, w *watcher, opts []WatchOption) (*Watcher, error) {
	if ctx == nil {
		return nil, fmt.Errorf("%w: the context is nil", ErrBadOption)
	}
	if r.keys == nil {
		return nil, errZeroRegistry
	}
	var o watchOptions
	for _, option := range opts {
		if option == nil {
			return nil, fmt.Errorf("%w: a WatchOption is nil", ErrBadOption)
		}
		if err := option(&o); err != nil {
			return nil, err
		}
	}
	if err := o.check(r.options.Buffer); err != nil {
		return nil, err
	}
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	w.buf = buffer{limit: uint32(o.buffer), byteSteps: byteSteps(o.bufferBytes), policy: o.policy, ops: o.ops}
	w.after = math.MaxUint64 // activate sets the start; nothing may be delivered before
	if w.flags.has(isPattern) || o.policy == Conflate || o.initial || o.resume || o.progress {
		w.ensureExtra().wantProgress = o.progress
	}
	begun := false
	if o.initial || o.resume {
		if err := w.prepareReplay(r, &o); err != nil {
			return nil, err
		}
		defer func() {
			if !begun {
				w.end(ErrClosed, false)
			}
		}()
	}

	r.closeMu.RLock()
	defer r.closeMu.RUnlock()
	if r.closed {
		return nil, fmt.Errorf("%w: the dispatcher has stopped", ErrClosed)
	}
	if !r.admit() {
		return nil, fmt.Errorf("%w: the limit is %d; raise RegistryOptions.MaxWatchers or stop some watchers", ErrTooManyWatchers, r.options.MaxWatchers)
	}
	r.insert(w)
	if o.bufferBytes != 0 && o.policy == DropOldest {
		w.flags.set(limitedBytes, true)
		r.byteLimits.add(w, o.bufferBytes)
	}
	if f := r.feed.Load(); f != nil && o.progress {
		signal(f.dispatcher.cursor.wake) // the dispatcher may have to start its ticker
	}
	r.contexts.add(ctx, w)
	if err := w.activate(r); err != nil {
		r.contexts.remove(w)
		r.remove(w)
		return nil, err
	}
	begun = true
	if o.policy == Conflate && (o.initial || o.resume) {
		w.gatherHistory()
	}
	handle := &Watcher{inner: w}
	// A finalizer instead of runtime.AddCleanup, which takes 24 bytes more: a fifteenth of an idle
	// watcher.
	runtime.SetFinalizer(handle, (*Watcher).abandoned)
	return handle, nil
}

var errZeroRegistry = fmt.Errorf("%w: the Registry is a zero value; create it with NewRegistry", ErrBadOption)

// admit adds one to count, unless MaxWatchers is reached.
func (r *Registry) admit() bool {
	for {
		n := r.count.Load()
		if n >= int64(r.options.MaxWatchers) {
			return false
		}
		if r.count.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

// activate sets where a registered watcher begins. The writer finds the watcher in the registry for
// everything that is published after activate has loaded the ring's revision, so no event is
// missed.
func (w *watcher) activate(r *Registry) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.flags.has(ended) {
		return w.endError()
	}
	w.flags.set(registered, true)
	if w.replaying() != nil {
		return nil
	}
	if f := r.feed.Load(); f != nil {
		w.startRevision = max(f.ring.Revision(), f.after)
	}
	w.after = w.startRevision
	return nil
}

// prepareReplay prepares a watcher that begins with history or with the present state.
func (w *watcher) prepareReplay(r *Registry, o *watchOptions) error {
	f := r.feed.Load()
	if f == nil {
		return fmt.Errorf("%w: FromRevision and WithInitial need a dispatcher; call NewDispatcher before Watch", ErrBadOption)
	}
	if f.ring.hasFront.Load() {
		return fmt.Errorf("%w: %s does not work with a Front, whose revisions start from 1 in each process; omit it and read the state after Watch has returned", ErrBadOption, o.startOption())
	}
	c := &replay{filter: w.asFilter(), buf: make([]*Event, 0, replayBatch)}
	if o.resume {
		w.startRevision, w.extra.resumed = max(o.from, 1)-1, true
		c.ringRevision = f.ring.Revision()
		c.startsAhead = w.startRevision > c.ringRevision && f.after == 0 && !f.ring.replicated.Load()
	} else {
		if r.options.Snapshot == nil {
			return fmt.Errorf("%w: WithInitial needs RegistryOptions.Snapshot, which is nil", ErrBadOption)
		}
		replaced := f.ring.lastReset.Load()
		s, err := r.options.snapshot(c.filter)
		if err != nil {
			return err
		}
		// The owner replaces its state before it publishes the Reset. So this is the new state,
		// even if its own revision is lower, and the watcher needs no Reset for it.
		s.Revision = max(s.Revision, replaced)
		if s.Next == nil {
			s.release() // the error about Next matters more than a panic here
			return fmt.Errorf("%w: RegistryOptions.Snapshot returned a Snapshot whose Next is nil", ErrBadOption)
		}
		c.snapshot, w.startRevision = &s, s.Revision
	}
	c.cursor = f.ring.cursor(w.startRevision, w.wakeChannel())
	if o.resume {
		if oldest := f.ring.oldestStart(); w.startRevision+1 < oldest {
			return &CompactedError{Revision: o.from, Oldest: oldest}
		}
	}
	w.extra.replay = c
	return nil
}

func (w *watcher) asFilter() Filter {
	if w.flags.has(isPattern) {
		return newPatternFilter(w.filter)
	}
	return Filter{text: w.filter}
}

func (r *Registry) insert(w *watcher) {
	r.roster.add(w)
	if w.extra != nil && w.extra.wantProgress {
		r.progress.add(w)
		r.progressWatchers.Add(1)
	}
	if w.flags.has(isPattern) {
		r.patterns.add(w)
		return
	}
	r.keyWatchers.Add(1)
	r.keys.update(w.filter, w.link)
}

// remove takes a watcher out of the registry. The caller ensures that it happens once.
func (r *Registry) remove(w *watcher) {
	if w.flags.has(isPattern) {
		r.patterns.remove(w)
	} else {
		r.keys.update(w.filter, w.unlink)
		r.keyWatchers.Add(-1)
	}
	r.roster.remove(w)
	if w.wantsProgress() {
		r.progress.remove(w)
		r.progressWatchers.Add(-1)
	}
	if w.flags.has(limitedBytes) {
		r.byteLimits.remove(w)
	}
	r.stats.retire(w)
	r.count.Add(-1)
}

// Len returns the number of watchers, including those being registered. Any goroutine may call it.
func (r *Registry) Len() int { return int(r.count.Load()) }

// close refuses new watchers and ends the existing ones. Consumers can still receive what is
// buffered.
func (r *Registry) close() {
	r.closeMu.Lock()
	r.closed = true
	r.closeMu.Unlock()
	for _, w := range r.roster.all() {
		w.end(ErrClosed, true)
	}
}
