package nats

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/nats/protocol"
)

// replyMux receives the replies to all of a client's requests on one subscription. The inbox of nats.go accepts only
// one message per request, and a subscription per request would have to be propagated to every NATS server of the
// cluster, and withdrawn again.
type replyMux struct {
	mu             sync.Mutex
	sub            *nats.Subscription       // nil before the first request
	before         error                    // the connection's last error before sub was created
	subject        string                   // of the subscription
	last           uint64                   // number of the last request
	open           map[string]*pendingReply // by pendingReply.id
	connClosed     chan struct{}            // closed by markConnClosed
	markConnClosed func()
	closing        bool // the subscription ends with the last open request

	unwanted func(*nats.Msg) // optional; gets the messages that no request will read, and must not block
}

// pendingReply receives the reply to one request. Each attempt has its own reply subject. Only one goroutine uses a
// pendingReply.
type pendingReply struct {
	mux      *replyMux
	id       string // start of the last token in the reply subjects of its attempts
	messages chan *nats.Msg
	attempts uint64
	sent     string // subject of the last attempt
	from     string // subject of the attempt whose reply is being read; others are ignored
}

// expect registers a request that is about to be sent. The caller must drop the result.
func (a *replyMux) expect(conn *nats.Conn) (*pendingReply, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sub == nil {
		if err := a.subscribe(conn); err != nil {
			return nil, err
		}
	}
	a.last++
	o := &pendingReply{mux: a, id: strconv.FormatUint(a.last, 36) + "-", messages: make(chan *nats.Msg, chunkBuffer)}
	a.open[o.id] = o
	return o, nil
}

func (a *replyMux) subscribe(conn *nats.Conn) error {
	if a.open == nil {
		a.open, a.connClosed = make(map[string]*pendingReply), make(chan struct{})
		a.markConnClosed = sync.OnceFunc(func() { close(a.connClosed) })
	}
	before := conn.LastError()
	sub, err := conn.Subscribe(a.subject, a.receive)
	if err != nil {
		return err
	}
	sub.SetClosedHandler(func(string) {
		if conn.IsClosed() {
			a.markConnClosed()
		}
	})
	if a.sub != nil {
		a.sub.Unsubscribe() // fails only if the subscription has ended already
	}
	a.sub, a.before = sub, before
	return nil
}

// try subscribes to subject to test the permission for it, unless there is a subscription. If it did, it returns a
// function that undoes this.
func (a *replyMux) try(conn *nats.Conn, subject string) (withdraw func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sub != nil || a.closing {
		return nil
	}
	previous := a.subject
	a.subject = subject
	if a.subscribe(conn) != nil {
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
func (a *replyMux) mayBeRevoked(conn *nats.Conn) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	last := conn.LastError()
	return last != nil && last != a.before
}

// inbox returns the subject of the subscription.
func (a *replyMux) inbox() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.subject
}

// moveTo changes the subject of the subscription. Open requests use it from their next attempt on.
func (a *replyMux) moveTo(conn *nats.Conn, subject string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	moved := a.subject != subject
	a.subject = subject
	if moved && a.sub != nil {
		a.subscribe(conn) // fails only if the connection is closed
	}
}

// renew resubscribes after an unanswered request. A configuration reload may have revoked the subscription, and the
// NATS server does not restore it when the permission returns.
func (a *replyMux) renew(c *Client) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c.deniedSince(a.before) {
		a.subscribe(c.o.Conn) // fails only if the connection is closed
	}
}

// receive routes a message to its request, whose buffer holds all that a node sends without an acknowledgement.
func (a *replyMux) receive(m *nats.Msg) {
	a.mu.Lock()
	defer a.mu.Unlock()
	token := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
	if o := a.open[token[:strings.IndexByte(token, '-')+1]]; o != nil {
		select {
		case o.messages <- m:
		default:
		}
	} else if a.unwanted != nil {
		a.unwanted(m)
	}
}

// close unsubscribes once the last open request has ended.
func (a *replyMux) close() {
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

// send publishes one attempt of the request.
func (o *pendingReply) send(conn *nats.Conn, request *nats.Msg) error {
	m := *request
	o.attempts++
	o.sent = strings.TrimSuffix(o.mux.inbox(), "*") + o.id + strconv.FormatUint(o.attempts, 36)
	m.Reply = o.sent
	if err := conn.PublishMsg(&m); err != nil {
		return sendError(conn, &m, err)
	}
	return nil
}

// drop discards further messages. It may be called more than once.
func (o *pendingReply) drop() {
	o.mux.mu.Lock()
	defer o.mux.mu.Unlock()
	delete(o.mux.open, o.id)
	for len(o.messages) > 0 && o.mux.unwanted != nil {
		o.mux.unwanted(<-o.messages)
	}
	o.mux.unsubscribeIfDone()
}

// findInbox makes sure that replies go to an inbox that the user may subscribe to. If the default inbox is denied, it
// switches to the user's private one. The default comes first because an external NATS setup may route replies only
// there. The caller must hold permissionCheck.
func (c *Client) findInbox(ctx context.Context) error {
	current := c.replies.inbox()
	denied, err := c.probeInbox(ctx, current)
	if !denied {
		return err
	}
	tried := current
	for _, other := range c.otherInboxes(current) {
		if denied, err = c.probeInbox(ctx, other); !denied {
			if err == nil {
				c.replies.moveTo(c.o.Conn, other)
			}
			return err
		}
		tried += " or " + other
	}
	return inboxForbidden(tried)
}

// findInboxEarly finds the inbox before a watch subscribes. A later denial of the default inbox could hide that of the
// watch's subscriptions, so each of them would need a probe.
func (c *Client) findInboxEarly(ctx context.Context) {
	if !c.inboxAllowed.Load() {
		c.congestion.ExpectBurst()
		_ = c.ready(ctx) // the watch's first request tries again, and reports the error
	}
}

// probeInbox is probePermission for an inbox. Until one is found, the probe is the real subscription, because every
// subscription to a new subject, and its removal, is propagated to all NATS servers.
func (c *Client) probeInbox(ctx context.Context, inbox string) (denied bool, err error) {
	before := c.o.Conn.LastError()
	if withdraw := c.replies.try(c.o.Conn, inbox); withdraw != nil {
		if err = c.flush(ctx); err == nil && !c.deniedSince(before) {
			return false, nil
		}
		withdraw()
		if err != nil || c.lastDenied(toSubscribe, inbox) {
			return err == nil, err
		}
	}
	return c.probePermission(ctx, toSubscribe, inbox)
}

// otherInboxes returns a subject in each of the user's private inboxes and in the default one, except for the inbox of
// current. It returns none if the application has chosen a prefix.
func (c *Client) otherInboxes(current string) (subjects []string) {
	conn := c.o.Conn
	if prefix := conn.Opts.InboxPrefix; prefix != "" && prefix+"." != nats.InboxPrefix {
		return nil
	}
	// With an auth callout, a connection has both a user and a JWT. Either may determine its permissions.
	name, key := jwtUserOf(conn)
	var prefixes []string
	for _, user := range []string{userOf(conn), conn.Opts.Nkey, name, key} {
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

// userOf returns the user name that a connection logs in with, or "". As in nats.go, the URL takes precedence.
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

// jwtUserOf returns the name and the public key in the JWT that a connection logs in with, if it has one. It need not verify
// the JWT, because the NATS server decides which inbox is allowed.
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
