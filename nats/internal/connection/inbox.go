package connection

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// chunkBuffer is how many chunks of a reply may wait for the reader. A node sends at most
// [protocol.MaxOpenChunks] ahead, and as many again if the reply is resumed.
const chunkBuffer = 4 * protocol.MaxOpenChunks

// maxSpare is how many unused replies a client keeps, at about 700 bytes each.
const maxSpare = 64

// replyMux receives the replies to all of a client's requests on one subscription. The inbox of
// nats.go accepts only one message per request, and a subscription per request would have to be
// propagated to every NATS server of the cluster, and withdrawn again.
type replyMux struct {
	nc         *nats.Conn
	ackPrefix  string        // of the subjects on which chunks are acknowledged
	connClosed chan struct{} // see [Reply.ConnClosed]
	closeOnce  sync.Once     // of connClosed

	mu      sync.Mutex
	sub     *nats.Subscription // nil before the first request
	before  error              // the connection's last error before sub was created
	subject string             // of the subscription
	last    uint64             // number of the last request
	open    map[string]*Reply  // by Reply.id
	spare   []*Reply           // see [Reply.Release]
	closing bool               // the subscription ends with the last open request
}

// Reply receives the reply to one request. Each attempt has its own reply subject. Only one
// goroutine uses a Reply.
type Reply struct {
	Messages   chan *nats.Msg  // for any attempt
	ConnClosed <-chan struct{} // closed with the connection
	Sent       string          // subject of the last attempt
	From       string          // for the reader: subject of the attempt whose reply it reads

	mux      *replyMux
	id       string // start of the last token in the reply subjects of its attempts
	attempts uint64
	timer    *time.Timer
}

// Expect registers a request that is about to be sent. The caller must drop the result.
func (c *Conn) Expect() (*Reply, error) {
	a := &c.replies
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sub == nil {
		if err := a.subscribe(); err != nil {
			return nil, err
		}
	}
	var o *Reply
	if n := len(a.spare); n > 0 {
		o, a.spare = a.spare[n-1], a.spare[:n-1]
	} else {
		o = &Reply{mux: a, Messages: make(chan *nats.Msg, chunkBuffer), ConnClosed: a.connClosed}
	}
	a.last++
	o.id, o.attempts, o.Sent, o.From = strconv.FormatUint(a.last, 36)+"-", 0, "", ""
	a.open[o.id] = o
	return o, nil
}

func (a *replyMux) subscribe() error {
	before := a.nc.LastError()
	sub, err := a.nc.Subscribe(a.subject, a.receive)
	if err != nil {
		return err
	}
	sub.SetClosedHandler(func(string) {
		if a.nc.IsClosed() {
			a.closeOnce.Do(func() { close(a.connClosed) })
		}
	})
	if a.sub != nil {
		a.sub.Unsubscribe() // fails only if the subscription has ended already
	}
	a.sub, a.before = sub, before
	return nil
}

// try subscribes to subject to test the permission for it, unless there is a subscription. If it
// did, it returns a function that undoes this.
func (a *replyMux) try(subject string) (withdraw func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sub != nil || a.closing {
		return nil
	}
	previous := a.subject
	a.subject = subject
	if a.subscribe() != nil {
		a.subject = previous
		return nil
	}
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if len(a.open) == 0 { // otherwise a request is using it
			a.sub.Unsubscribe() // fails only if the subscription has ended already
			a.sub, a.subject = nil, previous
		}
	}
}

// mayBeRevoked reports whether the connection has had an error since the subscription was created.
func (a *replyMux) mayBeRevoked() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	last := a.nc.LastError()
	return last != nil && last != a.before
}

// inbox returns the subject of the subscription.
func (a *replyMux) inbox() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.subject
}

// HasPrivateInbox reports whether replies go to another inbox than the default one, as they do for
// a user with keys. It is a sign that the user's permissions are restricted.
func (c *Conn) HasPrivateInbox() bool { return !strings.HasPrefix(c.replies.inbox(), nats.InboxPrefix) }

// moveTo changes the subject of the subscription. Open requests use it from their next attempt on.
func (a *replyMux) moveTo(subject string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	moved := a.subject != subject
	a.subject = subject
	if moved && a.sub != nil {
		a.subscribe() // fails only if the connection is closed
	}
}

// renew resubscribes if the NATS server may have revoked the subscription.
func (a *replyMux) renew() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if deniedSince(a.nc, a.before) {
		a.subscribe() // fails only if the connection is closed
	}
}

// receive routes a message to its request, whose buffer holds all that a node sends without an
// acknowledgement.
func (a *replyMux) receive(m *nats.Msg) {
	a.mu.Lock()
	defer a.mu.Unlock()
	token := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
	if o := a.open[token[:strings.IndexByte(token, '-')+1]]; o != nil {
		select {
		case o.Messages <- m:
		default:
		}
	} else {
		a.endUnwanted(m)
	}
}

// endUnwanted ends the list that m starts, because its request was given up. The node would
// otherwise wait for an acknowledgement. Later chunks need no reply: either the first one has ended
// the list, or its reader has.
func (a *replyMux) endUnwanted(m *nats.Msg) {
	if m.Header.Get(protocol.HeaderChunk) == "1" && strings.HasPrefix(m.Reply, a.ackPrefix) {
		go a.nc.Publish(m.Reply, []byte(protocol.AckEnough)) // the connection may be blocked
	}
}

// Close ends the subscription to replies once the last open request has ended. It does not close
// the NATS connection.
func (c *Conn) Close() {
	a := &c.replies
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closing = true
	a.unsubscribeIfDone()
}

func (a *replyMux) unsubscribeIfDone() {
	if a.closing && len(a.open) == 0 && a.sub != nil {
		a.sub.Unsubscribe() // fails only if the subscription has ended already
	}
}

// Send publishes one attempt of the request.
func (o *Reply) Send(request *nats.Msg) error {
	m := *request
	o.attempts++
	o.Sent = strings.TrimSuffix(o.mux.inbox(), "*") + o.id + strconv.FormatUint(o.attempts, 36)
	m.Reply = o.Sent
	return o.mux.nc.PublishMsg(&m)
}

// StartTimer returns the reply's timer, set to d. The caller must stop it.
func (o *Reply) StartTimer(d time.Duration) *time.Timer {
	if o.timer == nil {
		o.timer = time.NewTimer(d)
	} else {
		o.timer.Reset(d)
	}
	return o.timer
}

// Drop discards further messages. It may be called more than once.
func (o *Reply) Drop() {
	o.mux.mu.Lock()
	defer o.mux.mu.Unlock()
	o.dropLocked()
}

// Release is like [Reply.Drop], but the caller must not use o again, because a later request reuses
// its buffer and timer. That request has another ID, so it cannot receive a late reply to this one.
func (o *Reply) Release() {
	o.mux.mu.Lock()
	defer o.mux.mu.Unlock()
	o.dropLocked()
	if len(o.mux.spare) < maxSpare {
		o.mux.spare = append(o.mux.spare, o)
	}
}

func (o *Reply) dropLocked() {
	delete(o.mux.open, o.id)
	for len(o.Messages) > 0 {
		o.mux.endUnwanted(<-o.Messages)
	}
	o.mux.unsubscribeIfDone()
}

// Discard drops a reply whose first message has been received, but will not be read.
func (o *Reply) Discard(first *nats.Msg) {
	o.Drop()
	o.mux.endUnwanted(first)
}

// findInbox makes sure that replies go to an inbox that the user may subscribe to. If the default
// inbox is denied, it switches to the user's private one. The default comes first because an
// external NATS setup may route replies only there. The caller must hold permissionCheck.
func (c *Conn) findInbox(ctx context.Context) error {
	current := c.replies.inbox()
	denied, err := c.probeInbox(ctx, current)
	if !denied {
		return err
	}
	tried := current
	for _, other := range c.otherInboxes(current) {
		if denied, err = c.probeInbox(ctx, other); !denied {
			if err == nil {
				c.replies.moveTo(other)
			}
			return err
		}
		tried += " or " + other
	}
	text := "this user may not receive replies on " + tried + "; connect with an inbox prefix that the user may subscribe to"
	return &natserr.Forbidden{Text: text, Err: ErrInboxForbidden}
}

// PrepareWatch finds the inbox before a watch subscribes. A later denial of the default inbox could
// hide that of the watch's subscriptions, so each of them would need a probe. It returns the
// connection's last error that does not concern the watch.
func (c *Conn) PrepareWatch(ctx context.Context) (before error) {
	before = c.nc.LastError()
	if !c.inboxAllowed.Load() {
		c.o.Congestion.ExpectBurst()
		_ = c.Ready(ctx) // the watch's first request tries again, and reports the error
	}
	if deniedSince(c.nc, before) { // only an inbox; any other error, such as too many subscriptions, also concerns the watch
		return c.nc.LastError()
	}
	return before
}

// probeInbox is probePermission for an inbox. Until one is found, the probe is the real
// subscription, because every subscription to a new subject, and its removal, is propagated to all
// NATS servers.
func (c *Conn) probeInbox(ctx context.Context, inbox string) (denied bool, err error) {
	before := c.nc.LastError()
	if withdraw := c.replies.try(inbox); withdraw != nil {
		if err = c.flush(ctx); err == nil && !deniedSince(c.nc, before) {
			return false, nil
		}
		withdraw()
		if err != nil || c.lastDenied(natserr.Subscribe, inbox) {
			return err == nil, err
		}
	}
	return c.probePermission(ctx, natserr.Subscribe, inbox)
}

// otherInboxes returns a subject in each of the user's private inboxes and in the default one,
// except for the inbox of current. It returns none if the application has chosen a prefix.
func (c *Conn) otherInboxes(current string) (subjects []string) {
	if prefix := c.nc.Opts.InboxPrefix; prefix != "" && prefix+"." != nats.InboxPrefix {
		return nil
	}
	// With an auth callout, a connection has both a user and a JWT. Either may determine its
	// permissions.
	name, key := jwtUserOf(c.nc)
	var prefixes []string
	for _, user := range []string{userOf(c.nc), c.nc.Opts.Nkey, name, key} {
		if user != "" {
			prefixes = append(prefixes, protocol.PrivateInbox(user)+".")
		}
	}
	for _, prefix := range append(slices.Compact(prefixes), nats.InboxPrefix) {
		if !strings.HasPrefix(current, prefix) {
			subjects = append(subjects, prefix+nuid.Next()+".*")
		}
	}
	return subjects
}

// userOf returns the user name that a connection logs in with, or "". As in nats.go, the URL takes
// precedence.
func userOf(conn *nats.Conn) string {
	if u, err := url.Parse(conn.ConnectedUrl()); err == nil && u.User != nil {
		if _, ok := u.User.Password(); !ok {
			return "" // a token, which must stay secret
		}
		return u.User.Username()
	}
	if conn.Opts.UserInfo != nil {
		user, _ := conn.Opts.UserInfo()
		return user
	}
	return conn.Opts.User
}

// jwtUserOf returns the name and the public key in the JWT that a connection logs in with, if it
// has one. It need not verify the JWT, because the NATS server decides which inbox is allowed.
func jwtUserOf(conn *nats.Conn) (name, key string) {
	if conn.Opts.UserJWT == nil {
		return "", ""
	}
	token, err := conn.Opts.UserJWT()
	parts := strings.Split(token, ".")
	if err != nil || len(parts) != 3 {
		return "", ""
	}
	var claims struct{ Name, Sub string }
	if payload, err := base64.RawURLEncoding.DecodeString(parts[1]); err != nil || json.Unmarshal(payload, &claims) != nil {
		return "", ""
	}
	return claims.Name, claims.Sub
}

// isInbox reports whether a subject is in the default inbox or a private one.
func isInbox(subject string) bool { return strings.HasPrefix(subject, "_INBOX") }
