package delivery

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// member is a subscription that a group serves.
type member struct {
	writer   *writer
	sub      unexported.Subscription
	encoding encoding
}

func (m member) ended() bool { return m.sub.Closed() }

// encoding is all that makes a message differ between subscriptions.
type encoding struct {
	id      string
	headers bool
}

// group is the subscriptions to one subject. They never change, because a publisher can keep using
// what it has found in the index after that has been replaced.
type group struct {
	callback unexported.Subscription
	streams  []*stream

	delivering sync.Mutex // after a leader change, two publishers can deliver simultaneously
}

func newGroup(owner *Groups, subject string, members []member) *group {
	g, byEncoding := new(group), make(map[encoding]*stream)
	for _, m := range members {
		s := byEncoding[m.encoding]
		if s == nil {
			s = &stream{owner: owner, encoding: m.encoding}
			s.end.Store(new(message))
			byEncoding[m.encoding], g.streams = s, append(g.streams, s)
		}
		s.recipients = append(s.recipients, recipient{stream: s, writer: m.writer, client: m.writer.client, sub: m.sub})
	}
	g.callback = owner.index.Callback(subject, g.deliver)
	return g
}

func (g *group) deliver(m unexported.Message) {
	g.delivering.Lock()
	defer g.delivering.Unlock()
	for _, s := range g.streams {
		s.deliver(m)
	}
}

// recipients yields the recipients of all streams.
func (g *group) recipients(yield func(*recipient) bool) {
	for _, s := range g.streams {
		for i := range s.recipients {
			if !yield(&s.recipients[i]) {
				return
			}
		}
	}
}

func (g *group) members() (members []member) {
	for r := range g.recipients {
		members = append(members, member{r.writer, r.sub, r.stream.encoding})
	}
	return members
}

// survey returns the number of members, and whether any has ended.
func (g *group) survey() (size int, ended bool) {
	for r := range g.recipients {
		size, ended = size+1, ended || r.sub.Closed()
	}
	return size, ended
}

// stream is the messages for the members that have one encoding, as a list that only grows at its
// end. Those that no writer holds any longer are garbage.
//
// Adding a message to a backlog takes the client's lock, and several cache misses. So a writer that
// holds the last message tails the stream: it also holds all later ones, and learns how many when
// it stops. That is exact, because before each message the stream ends the tailing of
// every client that has been disturbed, for example by a reply or by unsubscribing.
type stream struct {
	owner      *Groups
	encoding   encoding
	recipients []recipient
	end        atomic.Pointer[message] // still empty
}

// recipient is a member, with its progress in its stream.
type recipient struct {
	stream *stream
	writer *writer
	client unexported.Client // the writer's; it is copied here to save a cache miss
	sub    unexported.Subscription

	tailing atomic.Bool // changes under the client's lock, like has
	has     int64       // the stream's count of messages when the client last stopped tailing

	// Only the stream uses these, while the client is tailing.
	pending int64 // the client's backlog when it started to
	fullAt  int64 // the stream's count of bytes at which the client holds a full write
}

func (s *stream) deliver(published unexported.Message) {
	m := s.end.Load()
	for i := range s.recipients {
		r := &s.recipients[i]
		if r.tailing.Load() && (m.before.bytes >= r.fullAt || !r.sub.Undisturbed(r.client, r.pending)) {
			r.interrupt()
		}
	}
	m.fill(published, s.encoding)
	// A writer clears tailing before it loads the end. So if that is still set here, it gets m.
	s.end.Store(m.next)
	var receivers int64
	for i := range s.recipients {
		if r := &s.recipients[i]; r.tailing.Load() || r.add(m, published.Subject) {
			receivers++
		}
	}
	s.owner.sent.Add(receivers * int64(len(m.text)))
}

// add adds the stream's last message to a client's backlog, unless nats-server would not.
//
// If the client holds a full write, add first waits until that has been passed to the socket, or has
// become an ordinary backlog. A burst then waits in one copy, and a client that does not read delays
// nobody.
func (r *recipient) add(m *message, subject string) (added bool) {
	w, owner := r.writer, r.stream.owner
	r.client.Lock()
	defer r.client.Unlock()
	if r.has > m.before.messages {
		return true
	}
	w.stopTailing() // another stream
	full := owner.full.Load()
	if w.heldBytes >= full {
		r.client.Unlock()
		w.queue.wait()
		r.client.Lock()
		w.stopTailing()
	}
	if !r.sub.Admits(subject) {
		return false
	}
	r.count(span{m, m.next})
	// A reload removes a deny filter for a moment, which only the lock hides.
	if w.add(m) && r.sub.Undisturbed(r.client, *r.client.Pending()) {
		w.tailing, r.pending, r.fullAt = r, *r.client.Pending(), m.next.before.bytes+full-w.heldBytes
		r.tailing.Store(true)
	}
	return true
}

// interrupt stops the client from tailing any stream.
func (r *recipient) interrupt() {
	r.client.Lock()
	defer r.client.Unlock()
	r.writer.stopTailing()
}

// stopTailing returns the messages from first on. The caller holds the client's lock.
func (r *recipient) stopTailing(first *message) span {
	r.tailing.Store(false)
	gained := span{first, r.stream.end.Load()}
	r.has = gained.end.before.messages
	r.count(gained)
	return gained
}

func (r *recipient) count(delivered span) {
	from, to := delivered.first.before, delivered.end.before
	r.stream.owner.index.Count(r.sub, to.messages-from.messages, to.data-from.data)
}

// message is an element of a stream. It is immutable once it is filled.
type message struct {
	before totals // of the stream's earlier messages
	text   []byte // in the NATS protocol
	next   *message
}

type totals struct{ messages, bytes, data int64 }

func (m *message) fill(published unexported.Message, e encoding) {
	verb, data, reply, headerSize := "MSG", published.Data[published.HeaderSize:], "", ""
	if e.headers && published.HeaderSize > 0 {
		verb, data, headerSize = "HMSG", published.Data, fmt.Sprint(" ", published.HeaderSize)
	}
	if published.Reply != "" {
		reply = " " + published.Reply
	}
	line := fmt.Appendf(nil, "%s %s %s%s%s %d\r\n", verb, published.Subject, e.id, reply, headerSize, len(data))
	m.text = slices.Concat(line, data, []byte("\r\n"))
	m.next = &message{before: totals{m.before.messages + 1, m.before.bytes + int64(len(m.text)), m.before.data + int64(len(data))}}
}

// span is consecutive messages of a stream, without end.
type span struct{ first, end *message }

func (s span) bytes() int64 { return s.end.before.bytes - s.first.before.bytes }
