package service

import (
	"fmt"
	"slices"
	"sync"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// oversizedEntry is an entry that did not fit into a NATS message. An application with package
// raftwatch can store one, and so can a node whose external NATS server had a higher limit before.
type oversizedEntry struct {
	key        string
	revision   uint64
	encoding   protocol.Encoding
	bytes      int   // in that encoding
	maxPayload int64 // of the NATS server at the time
}

func (e oversizedEntry) err() error {
	return &protocol.Error{Code: protocol.CodeTooLarge, Description: fmt.Sprintf(
		"key %q takes %d bytes plus headers, and the NATS server accepts %d; shrink or delete its value, or raise max_payload",
		e.key, e.bytes, e.maxPayload)}
}

// maxOversized is how many oversized entries a service remembers.
const maxOversized = 1024

// oversized remembers the entries on which replies have failed. A watch retries such a request
// until the key changes, so the service rejects it without [Store.Linearize], which may append an
// entry to the Raft log each time.
type oversized struct {
	mu      sync.Mutex
	entries []oversizedEntry // oldest first
}

func (o *oversized) add(e oversizedEntry) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.entries = slices.DeleteFunc(o.entries, func(old oversizedEntry) bool { return old.key == e.key && old.encoding == e.encoding })
	o.entries = append(o.entries, e)
	if len(o.entries) > maxOversized {
		o.entries = slices.Delete(o.entries, 0, 1)
	}
}

// check returns an error if the reply to q would contain an entry that is known not to fit.
func (o *oversized) check(store Store, q *listingRequest, maxPayload int64) error {
	if q.timeline != nil || q.history || q.noValues || q.after != "" || q.revisionOnly() {
		return nil
	}
	for {
		e, found := o.find(q, maxPayload)
		if !found {
			return nil
		}
		if current, err := store.Get(e.key); err == nil && current.Revision == e.revision {
			return e.err()
		}
		o.remove(e)
	}
}

func (o *oversized) find(q *listingRequest, maxPayload int64) (oversizedEntry, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range o.entries {
		if e.encoding == q.encoding && e.maxPayload == maxPayload && (q.list || e.revision > *q.since) && q.filter.Match(e.key) {
			return e, true
		}
	}
	return oversizedEntry{}, false
}

func (o *oversized) remove(e oversizedEntry) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.entries = slices.DeleteFunc(o.entries, func(old oversizedEntry) bool { return old == e })
}
