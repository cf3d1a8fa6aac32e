package delivery

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/node/internal/nats/private"
)

// member is a subscription that a group serves.
type member struct {
	writer *writer
	sub    private.Subscription
	form   form
}

func (m member) ended() bool { return m.sub.Closed() }

// form is all that makes a message differ between subscriptions.
type form struct {
	id      string
	headers bool
}

// group is the subscriptions to one subject. They never change, because a publisher can keep using
// what it has found in the index after that has been replaced.
type group struct {
	callback private.Subscription
	streams  []*stream

	delivering sync.Mutex // after a leader change, two publishers can deliver simultaneously
}

func newGroup(owner *Groups, subject string, members []member) *group {
	g, byForm := new(group), make(map[form]*stream)
	for _, m := range members {
		s := byForm[m.form]
		if s == nil {
			s = &stream{owner: owner, form: m.form}
			s.end.Store(new(message))
			byForm[m.form], g.streams = s, append(g.streams, s)
		}
		s.seats = append(s.seats, seat{stream: s, writer: m.writer, client: m.writer.client, sub: m.sub})
	}
	g.callback = owner.index.Callback(subject, g.deliver)
	return g
}

func (g *group) deliver(m private.Message) {
	g.delivering.Lock()
	defer g.delivering.Unlock()
	for _, s := range g.streams {
		s.deliver(m)
	}
}

// seats yields the seats of all streams.
func (g *group) seats(yield func(*seat) bool) {
	for _, s := range g.streams {
		for i := range s.seats {
			if !yield(&s.seats[i]) {
				return
			}
		}
	}
}

func (g *group) members() (members []member) {
	for s := range g.seats {
		members = append(members, member{s.writer, s.sub, s.stream.form})
	}
	return members
}

// survey returns the number of members, and whether any has ended.
func (g *group) survey() (size int, ended bool) {
	for s := range g.seats {
		size, ended = size+1, ended || s.sub.Closed()
	}
	return size, ended
}

// stream is the messages for the members that have one form, as a list that only grows at its end.
// Those that no writer holds any longer are garbage.
//
// Adding a message to a backlog takes the client's lock, and several cache misses. So a writer that
// holds the last message tails the stream: it also holds all later ones, and learns how many when
// it stops. That is exact, because before each message the stream ends the tailing of
// every client that has been disturbed, for example by a reply or by unsubscribing.
type stream struct {
	owner *Groups
	form  form
	seats []seat
	end   atomic.Pointer[message] // still empty
}

// seat is a member's place in its stream.
type seat struct {
	stream *stream
	writer *writer
	client private.Client // the writer's; it is copied here to save a cache miss
	sub    private.Subscription

	tailing atomic.Bool // changes under the client's lock, like has
	has     int64       // the stream's count of messages when the client last stopped tailing

	// Only the stream uses these, while the client is tailing.
	pending int64 // the client's backlog when it started to
	fullAt  int64 // the stream's count of bytes at which the client holds a full write
}

func (s *stream) deliver(published private.Message) {
	m := s.end.Load()
	for i := range s.seats {
		seat := &s.seats[i]
		if seat.tailing.Load() && (m.before.bytes >= seat.fullAt || !seat.sub.Undisturbed(seat.client, seat.pending)) {
			seat.interrupt()
		}
	}
	m.fill(published, s.form)
	// A writer clears tailing before it loads the end. So if that is still set here, it gets m.
	s.end.Store(m.next)
	var receivers int64
	for i := range s.seats {
		if seat := &s.seats[i]; seat.tailing.Load() || seat.add(m, published.Subject) {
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
func (s *seat) add(m *message, subject string) (added bool) {
	w, owner := s.writer, s.stream.owner
	s.client.Lock()
	defer s.client.Unlock()
	if s.has > m.before.messages {
		return true
	}
	w.stopTailing() // another stream
	full := owner.full.Load()
	if w.heldBytes >= full {
		s.client.Unlock()
		w.queue.wait()
		s.client.Lock()
		w.stopTailing()
	}
	if !s.sub.Admits(subject) {
		return false
	}
	s.count(span{m, m.next})
	// A reload removes a deny filter for a moment, which only the lock hides.
	if w.add(m) && s.sub.Undisturbed(s.client, *s.client.Pending()) {
		w.tailing, s.pending, s.fullAt = s, *s.client.Pending(), m.next.before.bytes+full-w.heldBytes
		s.tailing.Store(true)
	}
	return true
}

// interrupt stops the client from tailing any stream.
func (s *seat) interrupt() {
	s.client.Lock()
	defer s.client.Unlock()
	s.writer.stopTailing()
}

// stopTailing returns the messages from first on. The caller holds the client's lock.
func (s *seat) stopTailing(first *message) span {
	s.tailing.Store(false)
	gained := span{first, s.stream.end.Load()}
	s.has = gained.end.before.messages
	s.count(gained)
	return gained
}

func (s *seat) count(delivered span) {
	from, to := delivered.first.before, delivered.end.before
	s.stream.owner.index.Count(s.sub, to.messages-from.messages, to.data-from.data)
}

// message is an element of a stream. It is immutable once it is filled.
type message struct {
	before totals // of the stream's earlier messages
	text   []byte // in the NATS protocol
	next   *message
}

type totals struct{ messages, bytes, data int64 }

func (m *message) fill(published private.Message, f form) {
	verb, data, reply, headerSize := "MSG", published.Data[published.HeaderSize:], "", ""
	if f.headers && published.HeaderSize > 0 {
		verb, data, headerSize = "HMSG", published.Data, fmt.Sprint(" ", published.HeaderSize)
	}
	if published.Reply != "" {
		reply = " " + published.Reply
	}
	line := fmt.Appendf(nil, "%s %s %s%s%s %d\r\n", verb, published.Subject, f.id, reply, headerSize, len(data))
	m.text = slices.Concat(line, data, []byte("\r\n"))
	m.next = &message{before: totals{m.before.messages + 1, m.before.bytes + int64(len(m.text)), m.before.data + int64(len(data))}}
}

// span is consecutive messages of a stream, without end.
type span struct{ first, end *message }

func (s span) bytes() int64 { return s.end.before.bytes - s.first.before.bytes }
