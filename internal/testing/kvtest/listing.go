package kvtest

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Revision returns the revision of the newest change.
func (b *Backend) Revision() (uint64, error) { return b.Applied(), nil }

// Applied returns the revision of the newest change.
func (b *Backend) Applied() uint64 {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	return b.Newest
}

// Scan is a pattern whose lists make no progress while [Backend.Scanning] is set. It matches the
// keys of [Backend.Fill].
const Scan = "*.*"

// List lists the entries that match filter.
func (b *Backend) List(filter fanout.Filter) (service.Listing, error) { return b.listing(filter, 0) }

// Since lists the entries that match filter and have changed after revision.
func (b *Backend) Since(filter fanout.Filter, revision uint64) (service.Listing, error) {
	churned := slices.ContainsFunc(filter.Each(), func(f fanout.Filter) bool { return strings.HasPrefix(f.Prefix(), b.Churned) })
	if at := b.Applied(); churned && revision < b.Oldest || revision > at {
		return service.Listing{}, &protocol.GoneError{Description: fmt.Sprintf("the oldest is %d", b.Oldest), Oldest: b.Oldest}
	}
	return b.listing(filter, revision)
}

func (b *Backend) listing(filter fanout.Filter, since uint64) (service.Listing, error) {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	if b.Refuse != nil {
		return service.Listing{}, b.Refuse
	}
	b.Listed++
	entries := maps.Clone(b.Entries)
	keys := slices.Sorted(maps.Keys(entries))
	from := func(filter fanout.Filter, i int) func() (protocol.Change, bool) {
		return func() (protocol.Change, bool) {
			if filter.String() == Scan && b.Scanning.Load() {
				time.Sleep(time.Millisecond) // as long as a real search works between pauses
				return protocol.Change{}, true
			}
			for ; i < len(keys); i++ {
				if e := entries[keys[i]]; e.Revision > since && filter.Match(keys[i]) {
					c := protocol.Change{Op: fanout.Put, Key: keys[i], Value: e.Value, Revision: e.Revision, TTL: e.TTL}
					i++
					b.Sent.Add(1)
					return c, true
				}
			}
			return protocol.Change{}, false
		}
	}
	l := service.Listing{Revision: b.Newest, Next: from(filter, 0)}
	if since == 0 && !b.NoResume {
		l.After = func(filter fanout.Filter, key string) func() (protocol.Change, bool) {
			b.Resumed.Add(1)
			i, found := slices.BinarySearch(keys, key)
			if found {
				i++
			}
			return from(filter, i)
		}
	}
	return l, nil
}

// Fill puts n keys whose values have the given size.
func (b *Backend) Fill(n, size int) {
	for i := range n {
		value := fmt.Appendf(make([]byte, 0, size), "%d", i)
		b.Write(protocol.Operation{Key: fmt.Sprintf("k.%06d", i), Value: value[:size]}, "")
	}
}

// ListReader receives a list as any NATS client can.
type ListReader struct {
	k        *KV
	messages chan *nats.Msg
	last     *nats.Msg // last chunk that can be acknowledged
	Chunks   int       // number of chunks received
	Revision uint64
	Changes  []protocol.Change
}

// Ask sends a list or since request. It does not wait for the reply.
func (k *KV) Ask(subject, pattern string, header nats.Header) *ListReader {
	k.T.Helper()
	t := &ListReader{k: k, messages: make(chan *nats.Msg, 4096)}
	inbox := k.Client.NewInbox()
	if _, err := k.Client.ChanSubscribe(inbox, t.messages); err != nil {
		k.T.Fatal(err)
	}
	if err := k.Client.PublishMsg(&nats.Msg{Subject: subject, Reply: inbox, Header: header, Data: []byte(pattern)}); err != nil {
		k.T.Fatal(err)
	}
	return t
}

// Next receives the next message and checks that it is either the next chunk or an error.
func (t *ListReader) Next() (m *nats.Msg, c protocol.Chunk, failure *protocol.Error) {
	t.k.T.Helper()
	m = natstest.Receive(t.k.T, t.k.Ctx, fmt.Sprintf("chunk %d arrives", t.Chunks+1), t.messages)
	if code := m.Header.Get(micro.ErrorCodeHeader); code != "" {
		n, _ := strconv.Atoi(code)
		if m.Reply != "" || len(m.Data) > 0 || strings.Contains(m.Header.Get(micro.ErrorHeader), "\n") {
			t.k.T.Fatalf("the error reply has the payload %q and headers %v, want a one-line description, no payload and no reply subject", m.Data, m.Header)
		}
		return m, protocol.Chunk{}, &protocol.Error{Code: protocol.Code(n), Description: m.Header.Get(micro.ErrorHeader)}
	}
	c, err := protocol.DecodeChunk(m)
	if err != nil {
		t.k.T.Fatal(err)
	}
	t.Chunks++
	if c.Number != uint64(t.Chunks) || t.Chunks > 1 && c.Revision != t.Revision || c.Last != (m.Reply == "") {
		t.k.T.Fatalf("message %d is chunk %+v with reply subject %q; chunk 1 was at revision %d", t.Chunks, c, m.Reply, t.Revision)
	}
	t.Revision, t.last = c.Revision, m
	for change, err := range c.Decode(m.Data) {
		if err != nil {
			t.k.T.Fatal(err)
		}
		t.Changes = append(t.Changes, change)
	}
	return m, c, nil
}

// Ack acknowledges all chunks that were received.
func (t *ListReader) Ack() {
	t.k.T.Helper()
	if err := t.k.Client.Publish(t.last.Reply, nil); err != nil {
		t.k.T.Fatal(err)
	}
}

// All receives and acknowledges the rest of the list.
func (t *ListReader) All() *protocol.Error {
	t.k.T.Helper()
	for {
		if t.last != nil {
			t.Ack()
		}
		if _, c, failure := t.Next(); failure != nil || c.Last {
			return failure
		}
	}
}

// Keys returns the received entries as key=value@revision.
func (t *ListReader) Keys() (keys []string) {
	for _, c := range t.Changes {
		keys = append(keys, fmt.Sprintf("%s=%s@%d", c.Key, c.Value, c.Revision))
	}
	return keys
}

// UntilFailure receives chunks without acknowledging them, until the list ends or fails.
func (t *ListReader) UntilFailure() (chunks, bytes int, failure *protocol.Error) {
	for {
		m, c, failure := t.Next()
		if failure != nil || c.Last {
			return t.Chunks, bytes, failure
		}
		bytes += len(m.Data)
	}
}
