package service

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// lookup is a get request: for the current value, for the value at a revision, or for the history.
type lookup struct {
	key     string
	at      *uint64
	history bool
}

var getHeaders = []string{protocol.HeaderAtRev, protocol.HeaderHistory}

func (h headers) lookup(key string) (q lookup, err error) {
	q.key = key
	if h == nil {
		return q, nil
	}
	if q.at, err = h.revision(protocol.HeaderAtRev, "for example one from the key's history"); err != nil {
		return q, err
	}
	if q.history, err = h.flag(protocol.HeaderHistory); err == nil && q.history && q.at != nil {
		err = &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("headers %s and %s are mutually exclusive", protocol.HeaderAtRev, protocol.HeaderHistory)}
	}
	return q, err
}

// serveLookup replies to a get request from the local state. A history is a bulk read, so it waits
// for a turn.
func (r *responder) serveLookup(ctx context.Context, c caller, q lookup) {
	defer r.failOnPanic(c)
	var e protocol.Entry
	var err error
	switch {
	case q.at == nil && !q.history:
		e, err = r.store.Get(q.key)
	case q.at != nil:
		e, err = r.store.GetAt(q.key, *q.at)
	default:
		if err = r.sendHistory(ctx, c, q.key); err == nil {
			return
		}
	}
	if err != nil {
		r.fail(c, err)
		return
	}
	r.answer(c, e)
}

func (r *responder) sendHistory(ctx context.Context, c caller, key string) error {
	versions, err := r.store.History(key)
	if err != nil {
		return err
	}
	// JSON needs up to 6 bytes for each byte of a value, and half of the message is left for the
	// other fields.
	inline := int(min(protocol.InlineBytes, r.conn.MaxPayload()/12))
	var data []byte
	if r.pace.Do(ctx, func() { data, err = protocol.EncodeHistory(key, versions, inline) }) != nil {
		return r.errStopped
	}
	if err == nil && errors.Is(r.send(c, nil, data), nats.ErrMaxPayload) {
		return errHistoryTooLarge(len(data))
	}
	return err
}

// pastStates lists the keys whose history has changed after since, as they were at a revision. A
// key that did not exist then is a Delete. A key is omitted if its state cannot be read, and a get
// request then returns the reason.
func pastStates(store Store, filter fanout.Filter, since, at uint64) (Listing, error) {
	changed, err := store.HistorySince(filter, since)
	if err != nil {
		return Listing{}, err
	}
	next := func() (protocol.Change, bool) {
		c, ok := changed.Next()
		if c.Key == "" { // a pause, or the end
			return c, ok
		}
		switch e, err := store.GetAt(c.Key, at); {
		case err == nil:
			return protocol.Change{Op: fanout.Put, Key: c.Key, Value: e.Value, Revision: e.Revision, Form: e.Form}, true
		case errors.Is(err, &protocol.Error{Code: protocol.CodeNotFound}):
			return protocol.Change{Op: fanout.Delete, Key: c.Key, Revision: c.Revision}, true
		}
		return protocol.Change{}, true
	}
	return Listing{Revision: changed.Revision, Next: next, Held: changed.Held}, nil
}

func errHistoryTooLarge(size int) error {
	return &protocol.Error{Code: protocol.CodeTooLarge, Description: fmt.Sprintf("the history is %d bytes, more than this NATS server accepts; read it over HTTP", size)}
}
