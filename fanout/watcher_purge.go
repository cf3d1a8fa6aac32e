package fanout

// checkPurges returns what a resumed watcher receives for e, an event of its history. A purged put
// becomes a Reset, which also replaces the rest of the history. The caller has set replayInUse.
func (c *replay) checkPurges(w *watcher, e *Event) *Event {
	visible := c.withoutPurged(e)
	switch {
	case visible == nil:
		c.gathered, c.unread = nil, nil
		if !c.live { // otherwise the watcher's buffer continues where the cursor has stopped
			c.cursor.skip(c.cursor.ring.Revision())
		}
		return &Event{Op: Reset, Revision: c.cursor.Last(), Time: e.Time}
	case c.gathered != nil && c.cursor.ring.isPurged(e.Key, max(w.startRevision, c.clean)+1):
		return e.withoutPrevValue() // the previous value may be from a change that e has replaced
	}
	return visible
}

// HidePurged makes a watcher withhold every previous value that has been purged by the time that
// its event is received. It costs a lookup per event. Call it before the first one.
func (internal) HidePurged(w *Watcher) {
	w.inner.mu.Lock()
	defer w.inner.mu.Unlock()
	w.inner.ensureExtra().hidesPurged = true
}

// mayHidePurged reports whether e needs that lookup. A resumed watcher's replay does its own. The
// caller holds mu.
func (w *watcher) mayHidePurged(e *Event, replayed bool) bool {
	x := w.extra
	return x != nil && x.hidesPurged && e != nil && e.PrevValue != nil && !(replayed && x.resumed)
}

// hidePurged returns e without its previous value if that was purged. The lookup can wait for the
// producer, so the caller must not hold mu.
func (w *watcher) hidePurged(e *Event) *Event {
	if f := w.registry.feed.Load(); f != nil && f.ring.isPurged(e.Key, e.Revision) {
		return e.withoutPrevValue()
	}
	return e
}

// parkWhileHeld parks the cursor and returns true if the history may not be read yet; see
// [internal.WithHold]. As with a Flush, either the reader sees the release, or the release sees the
// parked cursor.
func (c *replay) parkWhileHeld() bool {
	if !c.held.Load() {
		return false
	}
	c.cursor.setParked()
	if c.held.Load() {
		return true
	}
	c.cursor.unpark(false)
	return false
}

// release ends the hold, and signals a waiting consumer.
func (c *replay) release() {
	c.held.Store(false)
	c.cursor.unpark(true)
}
