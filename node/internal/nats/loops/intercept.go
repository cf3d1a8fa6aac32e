package loops

import (
	"bytes"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// maxPositionBytes exceeds every position that a node sends.
const maxPositionBytes = 2 << 10

// message is a follow request while the server delivers it. Its slices are valid only until then.
type message struct {
	subject, scope, reply string
	stale                 bool
	wait                  time.Duration
	position, payload     []byte
}

// Attach makes a table see the follow requests of a server's clients, and forget those of an earlier
// server. It is no method, for the reason that broker.NATSServer gives.
func Attach(t *Table, s *server.Server) {
	attached := true
	for _, op := range []string{"since", "stale.since"} {
		root := strings.TrimSuffix(t.subjects.Request(op, "k"), ".k")
		handle := func(from unexported.Client, m unexported.Message) { t.intercept(from, m, root, op != "since") }
		attached = attached && unexported.InterceptMessages(s, root, handle) && unexported.InterceptMessages(s, root+".>", handle)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.loops)
	clear(t.connections)
	t.bytes = 0
	t.attached, t.isOpen = attached, func(id uint64) bool { return s.GetClient(id) != nil }
}

// intercept handles a message on root or under it, unless it is no follow request.
func (t *Table) intercept(from unexported.Client, raw unexported.Message, root string, stale bool) {
	m, ok := parse(raw)
	if !ok || !t.mayReply(m.reply) {
		return
	}
	m.scope, m.stale = strings.TrimPrefix(m.subject[len(root):], "."), stale
	if conn := t.add(from.ID(), &m, time.Now()); conn != nil {
		// The server forwards the request only after this. No other reply can overtake the rejection, and
		// prompt a request that would be lost with the connection.
		from.FlushDeliveries()
		t.reject(conn, m.reply, stopping)
		_ = conn.FlushTimeout(flushTimeout) // after an error, the client times out
	}
}

// mayReply applies the service's rule. The client chooses its reply subject, and the server checks only
// the node's right to publish there.
func (t *Table) mayReply(subject string) bool {
	return subject != "" && len(subject) <= service.MaxReplyBytes && !t.reserved(subject)
}

// parse returns false unless a message has a valid time to wait. Like the service, it ignores the case
// of the headers' names.
func parse(raw unexported.Message) (m message, ok bool) {
	m = message{subject: raw.Subject, reply: raw.Reply, payload: raw.Data[raw.HeaderSize:]}
	for line := range bytes.Lines(raw.Data[:raw.HeaderSize]) {
		switch name, value, _ := bytes.Cut(line, []byte(":")); {
		case bytes.EqualFold(name, []byte(protocol.HeaderFollow)):
			m.wait, ok = protocol.ParseTTL(string(bytes.TrimSpace(value)))
		case bytes.EqualFold(name, []byte(protocol.HeaderFollowPosition)):
			m.position = bytes.TrimSpace(value)
		}
	}
	return m, ok && m.wait <= protocol.MaxFollow && len(m.position) <= maxPositionBytes
}
