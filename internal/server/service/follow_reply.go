package service

import (
	"errors"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// followBytes limits a reply with several entries. It is about what a list moves per round trip.
	followBytes = 512 << 10
	// followHeaderBytes is an upper bound for a reply's headers, with the longest key in its position.
	followHeaderBytes = 2 << 10
	// entryOverhead is an upper bound for what an entry adds to a reply besides its key and value.
	entryOverhead = 112
)

// followQuery is what the reply to a follow request depends on, besides the state.
type followQuery struct {
	filter fanout.Filter
	prev   bool                     // it asks for previous values
	from   *protocol.FollowPosition // nil starts with the current values
}

// followReply is the one message that a follow request gets; see ADR 78.
type followReply struct {
	position protocol.FollowPosition
	reset    bool
	data     []byte
	forms    protocol.Forms
	room     int // bytes for further entries; the first one always fits
}

// errBehind means that the state has not reached a position.
var errBehind = errors.New("the position is ahead of this node")

// follower builds the reply to one query.
type follower struct {
	followQuery
	store Store
	pause func() error
	reply followReply
}

// read returns what the client lacks, as far as that fits into a message of maxPayload bytes. It
// appends the payload to buf, and calls pause like [Store.Replay]. It fails with errBehind, or with
// an error of the store or of pause.
func (q followQuery) read(store Store, cluster string, maxPayload int64, buf []byte, pause func() error) (*followReply, error) {
	empty := followReply{data: buf, room: min(followBytes, int(maxPayload)-followHeaderBytes)}
	// A header loses the space at the end of a position, which raftwatch's cluster names can put there.
	empty.position.Cluster = strings.TrimSpace(clusterid.At(0, cluster).Cluster)
	f := &follower{followQuery: q, store: store, pause: pause, reply: empty}
	if q.from != nil && !q.from.IsForeign(empty.position.Cluster) {
		if err := f.resume(); err == nil || toError(err).Code != protocol.CodeGone {
			return &f.reply, err
		}
	}
	f.reply = empty
	f.reply.reset = true
	state, err := store.List(q.filter)
	if err != nil {
		return nil, err
	}
	f.reply.position.Revision = state.Revision
	return &f.reply, f.addValues(state)
}

// resume adds the changes to the keys that the client has, and then the keys that it lacks.
func (f *follower) resume() (err error) {
	var state Listing
	if f.from.After == "" {
		state.Revision, err = f.store.Revision()
	} else {
		state, err = f.store.List(f.filter)
	}
	if err != nil {
		return err
	}
	if state.Revision < f.needs() {
		return errBehind
	}
	at := &f.reply.position
	at.Revision, at.After = f.from.Revision, f.from.After
	if f.from.Checksum != 0 {
		if at.After, err = f.findLastKey(state); err != nil {
			return err
		}
	}
	if complete, err := f.addChanges(state.Revision); err != nil || !complete || at.After == "" {
		return err
	}
	return f.addValues(state)
}

// needs returns the revision that a node must have reached to continue.
func (q followQuery) needs() uint64 {
	if q.from.Steps > 0 {
		return q.from.Revision + 1
	}
	return q.from.Revision
}

// findLastKey returns the key of a shortened position. If that was deleted, nobody knows which of
// the keys with the same start the client has.
func (f *follower) findLastKey(state Listing) (key string, err error) {
	err = f.visitValues(state, f.from.After, func(c protocol.Change) bool {
		if protocol.KeyChecksum(c.Key) == f.from.Checksum {
			key = c.Key
		}
		return key == "" && strings.HasPrefix(c.Key, f.from.After)
	})
	if err == nil && key == "" {
		err = &protocol.Error{Code: protocol.CodeGone}
	}
	return key, err
}

// addChanges adds the changes up to a revision, and reports whether all of them fit.
func (f *follower) addChanges(through uint64) (complete bool, err error) {
	at := &f.reply.position
	var revision []*fanout.Event
	full := false
	if at.Revision < through {
		err = f.store.Replay(f.filter, at.Revision, through, f.pause, func(e *fanout.Event) error {
			if len(revision) > 0 && e.Revision != revision[0].Revision {
				if full = !f.addRevision(revision); full {
					return errEnough
				}
				revision = revision[:0]
			}
			if at.After == "" || e.Key <= at.After {
				revision = append(revision, e)
			}
			return nil
		})
	}
	switch {
	case full:
		return false, nil
	case err != nil:
		return false, err
	case len(revision) > 0 && !f.addRevision(revision):
		return false, nil
	}
	at.Revision = through
	return true, nil
}

// addRevision adds the changes of one revision, and reports whether all of them fit. It splits only
// the first revision of a reply, so that a client that lags still gets whole states.
func (f *follower) addRevision(events []*fanout.Event) bool {
	r, revision := &f.reply, events[0].Revision
	r.position.Revision = revision - 1
	size := 0
	for _, e := range events {
		size += entryBytes(e.Key, e.Value)
		if f.prev {
			size += entryBytes(e.Key, e.PrevValue)
		}
	}
	if !r.fits(size) {
		return false
	}
	slices.SortFunc(events, func(a, b *fanout.Event) int { return strings.Compare(a.Key, b.Key) })
	step := 0
	if revision == f.from.Revision+1 {
		step = f.from.Steps
	}
	for ; step < 2*len(events); step++ {
		e, fitted := events[step/2], true
		if step%2 == 1 {
			fitted = r.add(protocol.ChangeOf(*e))
		} else if f.prev {
			fitted = r.addPrevious(e)
		}
		if !fitted {
			r.position.Steps = step
			return false
		}
	}
	r.position.Revision = revision
	return true
}

// addValues continues the listing, which the caller has brought to the revision of state.
func (f *follower) addValues(state Listing) error {
	r, complete := &f.reply, true
	err := f.visitValues(state, r.position.After, func(c protocol.Change) bool {
		if c.TTL > 0 {
			c.TTL = shownTTL(c.TTL)
		}
		if complete = r.add(c); complete {
			r.position.After = c.Key
		}
		return complete
	})
	if complete {
		r.position.After = ""
	}
	return err
}

// visitValues visits the entries after a key, until visit returns false.
func (f *follower) visitValues(state Listing, after string, visit func(protocol.Change) bool) error {
	next := state.Next
	if after != "" && state.After != nil {
		next = state.After(f.filter, after)
	}
	for c, ok := next(); ok; c, ok = next() {
		if c.Key == "" {
			if err := f.pause(); err != nil {
				return err
			}
		} else if c.Key > after && !visit(c) {
			break
		}
	}
	return nil
}

// entryBytes is an upper bound for the size of an entry, whose key may be escaped.
func entryBytes(key string, value []byte) int { return entryOverhead + 3*len(key) + len(value) }

func (r *followReply) fits(bytes int) bool { return len(r.data) == 0 || bytes <= r.room }

// reserve makes room for an entry, and returns false if there is none.
func (r *followReply) reserve(c protocol.Change) bool {
	bytes := entryBytes(c.Key, c.Value)
	if !r.fits(bytes) {
		return false
	}
	r.room -= bytes
	r.forms.Add(c.Form)
	return true
}

func (r *followReply) add(c protocol.Change) bool {
	fits := r.reserve(c)
	if fits {
		r.data = protocol.AppendChange(r.data, c)
	}
	return fits
}

func (r *followReply) addPrevious(e *fanout.Event) bool {
	previous := protocol.Previous(e)
	if previous == nil {
		return true
	}
	fits := r.reserve(protocol.ChangeOf(*previous))
	if fits {
		r.data = protocol.AppendPrevious(r.data, previous)
	}
	return fits
}

// header returns the headers of the reply. Call it once.
func (r *followReply) header(maxPayload int64) nats.Header {
	position := r.position
	if len(r.data)+followHeaderBytes > int(maxPayload) {
		position = position.Shortened()
	}
	h := nats.Header{protocol.HeaderPosition: {position.String()}}
	if r.reset {
		h[protocol.HeaderReset] = []string{"true"}
	}
	if position.IsWhole() {
		h[protocol.HeaderLast] = []string{"true"}
	}
	protocol.SetForms(h, r.forms.Take())
	return h
}
