package broker

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/nats/delivery"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// clientAuth authenticates the clients of the embedded server. It follows the rules of nats-server's
// own check, which would run bcrypt for every connection, and again on every reload. See ADR 45.
type clientAuth struct {
	server    any              // *server.Server; see [NATSServer]
	groups    *delivery.Groups // adopt each client that logs in
	alive     context.Context  // ends logins that are waiting
	throttle  rights.Throttle
	gate      rights.Gate             // may be nil
	opened    <-chan struct{}         // see [Embedded.Opened]
	reloading atomic.Pointer[recheck] // nil except during a reload

	// sessions holds a *session by client ID. It is allocated separately, because each client's
	// cleanup refers to it. A cleanup that could reach the server would keep its own client alive,
	// and with it the whole node.
	sessions *sync.Map

	loginGrace time.Duration // how long a reload that keeps the users waits for credentials, for all clients together

	// Listener settings, which a reload does not change.
	tls                       *tls.Config // may be nil
	mapStandard, mapWebsocket bool        // verify_and_map

	// mu is held while a client is registered with the permissions in users. A reload therefore
	// rechecks every client that was admitted under the previous users.
	mu    sync.RWMutex
	users *userTable
}

// session is a client that has logged in.
type session struct {
	mu          sync.Mutex          // held while the client is registered
	permissions *server.Permissions // those that nats-server enforces for it
}

// userTable is one version of the users. It is immutable.
type userTable struct {
	byName    map[string]*server.User
	byNKey    map[string]*server.NkeyUser
	subjects  []subjectUser
	passwords map[string]*rights.Password
	anonymous *server.NkeyUser // for clients without credentials, or nil
	lockedOut map[string]bool
	pins      server.PinnedCertSet // pinned_certs; nil allows every certificate

	rules sync.Map // a cache of *unexported.SharedRules, by *server.Permissions
}

// newUserTable indexes the users in o, which come from file.
func newUserTable(o *server.Options, file *Config) *userTable {
	t := &userTable{
		byName:    make(map[string]*server.User),
		byNKey:    make(map[string]*server.NkeyUser),
		subjects:  subjectUsers(o.Users),
		passwords: file.passwords,
		lockedOut: file.lockedOut,
		pins:      natsOptions(file).TLSPinnedCerts,
	}
	for _, u := range o.Users {
		t.byName[u.Username] = u
	}
	for _, u := range o.Nkeys {
		t.byNKey[u.Nkey] = u
	}
	if o.NoAuthUser != "" {
		t.anonymous = t.byNKey[o.NoAuthUser]
	}
	return t
}

// installClientAuth makes the server with the options o use a new clientAuth. The caller sets its
// server and groups.
func installClientAuth(alive context.Context, o *server.Options, file *Config) (*clientAuth, error) {
	a := &clientAuth{
		alive:        alive,
		throttle:     rights.NewThrottle(),
		gate:         file.gate,
		sessions:     new(sync.Map),
		loginGrace:   handshakeGrace,
		tls:          o.TLSConfig,
		mapStandard:  o.TLSMap,
		mapWebsocket: o.Websocket.TLSMap,
		users:        newUserTable(o, file),
	}
	// On a reload, nats-server disconnects every client that is not in its own user table, which is
	// empty with custom authentication. It skips that step if it trusts an operator. This one's
	// private key is discarded, and Check ignores JWTs anyway.
	operator, err := nkeys.CreateOperator()
	if err != nil {
		return nil, fmt.Errorf("node: generate a key for the NATS server: %w", err)
	}
	public, err := operator.PublicKey()
	if err != nil {
		return nil, fmt.Errorf("node: generate a key for the NATS server: %w", err)
	}
	o.CustomClientAuthentication, o.AlwaysEnableNonce, o.TrustedKeys = a, true, []string{public}
	// Check enforces the pins. If the server reloaded them, it would close the node's own
	// connections.
	o.TLSPinnedCerts = nil
	return a, nil
}

// successor returns a clientAuth with the same users for another server, whose client IDs start
// over. The caller sets its server and groups.
func (a *clientAuth) successor() *clientAuth {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return &clientAuth{
		alive: a.alive, throttle: a.throttle, gate: a.gate, opened: a.opened, sessions: new(sync.Map), loginGrace: a.loginGrace,
		tls: a.tls, mapStandard: a.mapStandard, mapWebsocket: a.mapWebsocket, users: a.users,
	}
}

// reload replaces the users with those in o. The server then calls Check for each client,
// disconnects those that fail, and cancels the subscriptions that are no longer permitted. reload
// returns how many clients have to reconnect to get their new permissions.
func (a *clientAuth) reload(o *server.Options, file *Config) (reconnecting int64, err error) {
	s := a.server.(*server.Server)
	r := newRecheck(s, file.subjects)
	a.reloading.Store(r)
	defer a.reloading.Store(nil)
	previous := a.swap(newUserTable(o, file))
	if err = s.ReloadOptions(o); err != nil {
		a.swap(previous)
	}
	return r.disconnected.Load(), err
}

// reloadKeepingUsers is reload for options whose users are unchanged, so clients that have logged
// in are unaffected. No operator has asked for it and nothing is revoked, so it also waits for
// those that are logging in.
func (a *clientAuth) reloadKeepingUsers(o *server.Options, subjects nats.Subjects) error {
	s := a.server.(*server.Server)
	r := newRecheck(s, subjects)
	r.graceEnd = sync.OnceValue(func() time.Time { return time.Now().Add(a.loginGrace) })
	a.reloading.Store(r)
	defer a.reloading.Store(nil)
	return s.ReloadOptions(o)
}

func (a *clientAuth) swap(next *userTable) (previous *userTable) {
	a.mu.Lock()
	defer a.mu.Unlock()
	previous, a.users = a.users, next
	return previous
}

// Check implements [server.Authentication].
func (a *clientAuth) Check(c server.ClientAuthentication) bool {
	for {
		a.mu.RLock()
		users := a.users
		a.mu.RUnlock()
		user, err := a.identify(c, users)
		if err == nil && !isOwnConnection(c) {
			err = a.awaitOpened()
		}
		switch {
		case errors.Is(err, errTooEarly) && a.awaitLogin(c): // check it again
		case errors.Is(err, rights.ErrHeldBack):
			if _, loggedIn := a.sessions.Load(c.GetID()); !loggedIn { // later, an unknown error closes a connection of nats.go permanently
				sendLoginError(c, natserr.HeldBack)
			}
			fallthrough
		case errors.Is(err, rights.ErrUnchecked), errors.Is(err, errTooEarly), errors.Is(err, errNotOpened):
			// An authorization error would tell the client that its credentials are wrong, and it
			// might stop retrying.
			_ = a.server.(*server.Server).DisconnectClientByID(c.GetID()) // an error means that it has already left
			return false
		case err != nil:
			if a.reloading.Load() == nil { // a reload checks one client at a time
				a.throttle.Wait(a.alive)
			}
			return false
		case a.register(c, user, users):
			a.groups.Adopt(unexported.ClientOf(c))
			return true
		}
	}
}

// sendLoginError responds to a client's login with an error, which says why the connection is about
// to close. WebSocket clients get none.
//
// WORKAROUND(nats-io/nats-server): remove when [server.Authentication] can return an error.
func sendLoginError(c server.ClientAuthentication, text string) {
	conn := unexported.ClientOf(c).Conn()
	if conn != nil && connectionType(c) == jwt.ConnectionTypeStandard && conn.SetWriteDeadline(time.Now().Add(time.Second)) == nil {
		_, _ = io.WriteString(conn, "-ERR '"+text+"'\r\n") // an error means that it has already left
	}
}

// loginPoll is how often a reload checks whether a client has logged in.
const loginPoll = 5 * time.Millisecond

// awaitLogin waits until a client has logged in or left, or the reload's grace period ends. It
// returns false if no time was left.
func (a *clientAuth) awaitLogin(c server.ClientAuthentication) (waited bool) {
	r := a.reloading.Load()
	for r != nil && r.graceEnd != nil && time.Now().Before(r.graceEnd()) && timing.Sleep(a.alive, loginPoll) {
		waited = true
		if _, known := a.sessions.Load(c.GetID()); known || c.RemoteAddress() == nil {
			break
		}
	}
	return waited
}

// register gives a client the permissions of a user, unless users has been replaced.
//
// WORKAROUND(nats-io/nats-server): remove [session] and [recheck] when RegisterUser keeps a
// client's deny filter. Version 2.15.3 clears it, and delivers denied messages until a later step
// of the reload has rebuilt it.
func (a *clientAuth) register(c server.ClientAuthentication, user *server.User, users *userTable) bool {
	a.mu.RLock()
	defer a.mu.RUnlock()
	if a.users != users {
		return false
	}
	id := c.GetID()
	stored, known := a.sessions.LoadOrStore(id, &session{})
	if !known { // nats-server does not report that a client has left, but the options are part of the client
		runtime.AddCleanup(c.GetOpts(), a.sessions.Delete, any(id))
	}
	s := stored.(*session)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := a.reloading.Load(); r != nil && s.permissions != nil {
		if reflect.DeepEqual(s.permissions, user.Permissions) {
			return true
		}
		if r.needsFilter(id, s.permissions.Subscribe) {
			r.disconnected.Add(1)
			_ = a.server.(*server.Server).DisconnectClientByID(id) // an error means that it has already left
			return true                                            // otherwise the server would log a failed login
		}
	}
	c.RegisterUser(user)
	rules, _ := users.rules.LoadOrStore(user.Permissions, new(unexported.SharedRules))
	rules.(*unexported.SharedRules).Share(unexported.ClientOf(c))
	s.permissions = user.Permissions
	return true
}

var (
	errNoUser    = errors.New("the credentials match no user")
	errNotOpened = errors.New("the node is not a member yet")
	errTooEarly  = errors.New("a reload has reached a client that is still connecting")
)

// beforeConnect is the options of a client that has not sent any.
var beforeConnect = server.ClientOpts{Verbose: true, Pedantic: true, Echo: true}

// identify returns the user whose credentials a client has presented.
func (a *clientAuth) identify(c server.ClientAuthentication, users *userTable) (*server.User, error) {
	// GetOpts takes no lock, and a reload may check a client just as its options arrive. They are
	// therefore copied once, between two calls that take the client's lock.
	address := c.RemoteAddress()
	shown := *c.GetOpts()
	state := c.GetTLSConnectionState()
	name, password, nkey := shown.Username, shown.Password, shown.Nkey
	if address == nil { // the connection is closed
		return nil, errNoUser
	}
	kind := connectionType(c)
	allowed := func(types map[string]struct{}) bool {
		if len(types) == 0 {
			return true
		}
		_, ok := types[kind]
		return ok
	}

	if a.reloading.Load() != nil && users.anonymous == nil && shown == beforeConnect {
		return nil, errTooEarly
	}
	// The WebSocket listener has its own CAs and pins, which are not reloaded. In-process
	// connections have no TLS.
	if state != nil && !acceptsCertificate(state, clientCAs(a.tls), users.pins) && kind != jwt.ConnectionTypeWebsocket {
		return nil, errNoUser
	}

	if nkey != "" {
		u := users.byNKey[nkey]
		if u == nil || users.lockedOut[nkey] || !allowed(u.AllowedConnectionTypes) || !signed(nkey, c.GetNonce(), shown.Sig) {
			return nil, errNoUser
		}
		return &server.User{Permissions: u.Permissions}, a.review(nkey, "", nil)
	}
	if users.anonymous != nil && name == "" && password == "" && shown.Token == "" {
		return &server.User{Permissions: users.anonymous.Permissions}, nil
	}

	var u *server.User
	switch {
	case a.mapStandard && a.mapWebsocket,
		a.mapStandard && kind == jwt.ConnectionTypeStandard,
		a.mapWebsocket && kind == jwt.ConnectionTypeWebsocket:
		u = users.mapCertificate(state, allowed)
	case (a.mapStandard || a.mapWebsocket) && kind == "": // it may need a certificate
	case name != "" && users.byName[name] != nil && users.byName[name].Password != "": // a user without one needs a certificate
		u = users.byName[name]
	}
	if u == nil || users.lockedOut[u.Username] || !allowed(u.AllowedConnectionTypes) {
		return nil, errNoUser
	}
	return u, a.review(u.Username, password, users.passwords[u.Username].Check(a.alive, password))
}

func (a *clientAuth) review(name, password string, own error) error {
	if a.gate == nil {
		return own
	}
	return a.gate.Review(a.alive, name, password, own)
}

// isOwnConnection reports whether a client has logged in as the node's own connections do.
func isOwnConnection(c server.ClientAuthentication) bool {
	address := c.RemoteAddress()
	return address != nil && address.Network() == "pipe" && c.GetOpts().Nkey != ""
}

// openingTime is how long a login waits for [Embedded.Opened]. nats.go allows it 2 s.
const openingTime = 1500 * time.Millisecond

func (a *clientAuth) awaitOpened() error {
	if a.opened == nil {
		return nil
	}
	select {
	case <-a.opened:
		return nil
	case <-a.alive.Done():
	case <-time.After(openingTime):
	}
	return errNotOpened
}

// acceptsCertificate reports whether a client's certificate is from one of cas, and has a key in
// pins. If either is nil, it is not checked.
func acceptsCertificate(state *tls.ConnectionState, cas *x509.CertPool, pins server.PinnedCertSet) bool {
	switch {
	case cas != nil && !rights.Trusted(state, cas):
		return false
	case pins == nil:
		return true
	case len(state.PeerCertificates) == 0:
		return false
	}
	key := sha256.Sum256(state.PeerCertificates[0].RawSubjectPublicKeyInfo)
	_, pinned := pins[hex.EncodeToString(key[:])]
	return pinned
}

// clientCAs returns the CAs from which clients currently need a certificate, or nil.
func clientCAs(config *tls.Config) *x509.CertPool {
	if config = currentTLS(config); config == nil || config.ClientAuth != tls.RequireAndVerifyClientCert {
		return nil
	}
	return config.ClientCAs
}

// connectionType returns a client's type as in allowed_connection_types, or "" if it is neither
// standard nor WebSocket. Only built-in users connect in-process, and they allow every type.
//
// WORKAROUND(nats-io/nats-server): remove when [server.ClientAuthentication] has the type. Connz
// has it, but takes time proportional to the number of clients. A client's label in the log starts
// with "ADDRESS - cid:7", or with wid for WebSocket, and all text that the client chooses comes
// later. TestLoginsAgreeWithNATSServer pins that.
func connectionType(c server.ClientAuthentication) string {
	label, ok := c.(fmt.Stringer)
	if !ok {
		return ""
	}
	switch _, id, _ := strings.Cut(label.String(), " - "); {
	case strings.HasPrefix(id, "cid:"):
		return jwt.ConnectionTypeStandard
	case strings.HasPrefix(id, "wid:"):
		return jwt.ConnectionTypeWebsocket
	}
	return ""
}

// signed reports whether signature, in either form of base64 that clients use, is an NKey's
// signature of nonce.
func signed(nkey string, nonce []byte, signature string) bool {
	raw, err := base64.RawURLEncoding.DecodeString(signature)
	if err != nil {
		raw, err = base64.StdEncoding.DecodeString(signature)
	}
	if err != nil {
		return false
	}
	key, err := nkeys.FromPublicKey(nkey)
	return err == nil && key.Verify(nonce, raw) == nil
}
