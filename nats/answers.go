package nats

import (
	"strconv"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
)

// answers receives the answers to all requests of a client on one subscription. The client library's own
// inbox accepts a single message for each request. A subscription for each request would have to be announced
// to every broker of the cluster, and withdrawn again.
type answers struct {
	mu      sync.Mutex
	sub     *nats.Subscription // nil before the first request
	before  error              // the connection's last error before that
	subject string             // of the subscription
	last    uint64             // number of the last request
	open    map[string]*answer // by answer.id
	ended   chan struct{}      // closed by end, when the connection is closed
	end     func()
	closing bool // the subscription ends with the last open request
}

// answer is the answer to one request, which may be sent several times. Each attempt has a subject of its
// own for the answer. Only one goroutine uses an answer.
type answer struct {
	all      *answers
	id       string // start of the last token in the reply subjects of its attempts
	messages chan *nats.Msg
	attempts uint64
	sent     string // subject of the last attempt
	from     string // subject of the attempt whose answer is received; others are ignored
}

// expect returns the answer to a request that is about to be sent. The caller has to call drop in the end.
func (a *answers) expect(conn *nats.Conn) (*answer, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sub == nil {
		a.open, a.ended = make(map[string]*answer), make(chan struct{})
		a.end = sync.OnceFunc(func() { close(a.ended) })
		if err := a.subscribe(conn); err != nil {
			return nil, err
		}
	}
	a.last++
	o := &answer{all: a, id: strconv.FormatUint(a.last, 36) + "-", messages: make(chan *nats.Msg, chunkRoom)}
	a.open[o.id] = o
	return o, nil
}

func (a *answers) subscribe(conn *nats.Conn) error {
	before := conn.LastError()
	sub, err := conn.Subscribe(a.subject, a.receive)
	if err != nil {
		return err
	}
	sub.SetClosedHandler(func(string) {
		if conn.IsClosed() {
			a.end()
		}
	})
	if a.sub != nil {
		a.sub.Unsubscribe() // fails only if the subscription has ended already
	}
	a.sub, a.before = sub, before
	return nil
}

// inbox returns the subject of the subscription.
func (a *answers) inbox() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.subject
}

// moveTo changes the subject of the subscription. Open requests use it from their next attempt on.
func (a *answers) moveTo(conn *nats.Conn, subject string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.subject = subject; a.sub != nil {
		a.subscribe(conn) // fails only if the connection is closed
	}
}

// renew subscribes again. It is for a request without an answer: the broker may have ended the subscription
// because its configuration forbade it, and does not renew it when it allows it again.
func (a *answers) renew(c *Client) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c.refusedSince(a.before) {
		a.subscribe(c.o.Conn) // fails only if the connection is closed
	}
}

// receive passes a message on. There is room for all that a node sends without an acknowledgement.
func (a *answers) receive(m *nats.Msg) {
	a.mu.Lock()
	defer a.mu.Unlock()
	token := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
	if o := a.open[token[:strings.IndexByte(token, '-')+1]]; o != nil {
		select {
		case o.messages <- m:
		default:
		}
	}
}

// close ends the subscription when no request is open any more.
func (a *answers) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closing = true
	a.endIfDone()
}

func (a *answers) endIfDone() {
	if a.closing && len(a.open) == 0 && a.sub != nil {
		a.sub.Unsubscribe() // fails only if the subscription has ended already
	}
}

// send sends the request once more.
func (o *answer) send(conn *nats.Conn, request *nats.Msg) error {
	m := *request
	o.attempts++
	o.sent = strings.TrimSuffix(o.all.inbox(), "*") + o.id + strconv.FormatUint(o.attempts, 36)
	m.Reply = o.sent
	if err := conn.PublishMsg(&m); err != nil {
		return sendError(conn, &m, err)
	}
	return nil
}

// drop says that no more messages are wanted. It may be called more than once.
func (o *answer) drop() {
	o.all.mu.Lock()
	defer o.all.mu.Unlock()
	delete(o.all.open, o.id)
	o.all.endIfDone()
}
