package broker

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// External configures the connections to external NATS.
type External struct {
	URL   string // comma-separated URLs, which may contain credentials
	Login Login
	TLS   TLS

	// The same for the connection that publishes events. If both are empty, that connection uses
	// URL and Login, so both connections share one user.
	PublisherURL   string
	PublisherLogin Login

	HTTPUsers *Config // from [ReadHTTPUsers], to be reloaded; may be nil
}

// Login is a file with the node's credentials. It is reread for each connection.
type Login struct {
	Creds string // file with a user's JWT and its seed, as nsc writes it
	NKey  string // file with the seed of a user's NKey
}

func (l Login) on() bool { return l != Login{} }

// TLS holds PEM files. They are reread for each connection, and their last valid content stays in
// use.
type TLS struct {
	Cert string // certificate of the node
	Key  string
	CA   string // CA of the servers' certificates; empty for the system's roots
}

func (t TLS) on() bool { return t != TLS{} }

// Check returns an error for the first invalid option. It reads the files, but does not connect.
func (e *External) Check() error {
	if e.URL == "" {
		if e.Login.on() || e.PublisherLogin.on() || e.PublisherURL != "" || e.TLS.on() {
			return errs.BadConfig("%s, %s, %s and %s apply only to external NATS; set %s, or omit them", errs.Field("NATSLogin"), errs.Field("NATSPublisherURL"), errs.Field("NATSPublisherLogin"), errs.Field("NATSTLS"), errs.Field("NATSURL"))
		}
		return nil
	}
	// nats.go treats a list without any URL as localhost.
	for _, u := range []struct {
		field errs.Field
		urls  string
	}{{"NATSURL", e.URL}, {"NATSPublisherURL", e.PublisherURL}} {
		if u.urls != "" && strings.Trim(u.urls, ", ") == "" {
			return errs.BadConfig("%s is %q; use a NATS URL, or several separated by commas", u.field, u.urls)
		}
	}
	for _, l := range []struct {
		field errs.Field
		urls  string
		login Login
	}{{"NATSLogin", e.URL, e.Login}, {"NATSPublisherLogin", e.PublisherURL, e.PublisherLogin}} {
		if err := l.login.check(); err != nil {
			return errs.BadConfig("%s: %w", l.field, err)
		}
		// Creds and a password go together: an auth callout in operator mode needs both.
		if l.login.NKey != "" && strings.Contains(l.urls, "@") {
			return errs.BadConfig("%s and the URL %s both contain credentials; use only one", l.field, nats.Redact(l.urls))
		}
	}
	if _, err := e.TLS.read(); err != nil {
		return errs.BadConfig("%s: %w", errs.Field("NATSTLS"), err)
	}
	return nil
}

func (l Login) check() error {
	switch {
	case l.Creds != "" && l.NKey != "":
		return fmt.Errorf("it sets both Creds %s and NKey %s; use only one", l.Creds, l.NKey)
	case l.Creds != "":
		if err := reload.CheckCreds(l.Creds); err != nil {
			return fmt.Errorf("the credentials: %w", err)
		}
	case l.NKey != "":
		if _, err := reload.NKey(l.NKey); err != nil {
			return fmt.Errorf("the NKey: %s contains no user seed: %w", l.NKey, err)
		}
	}
	return nil
}

// externalTLS is the content of the files in [TLS].
type externalTLS struct {
	pairs []tls.Certificate // one, or none
	cas   certs.CAs
}

func (t TLS) read() (content externalTLS, err error) {
	if (t.Cert == "") != (t.Key == "") {
		return content, fmt.Errorf("it sets Cert %q and Key %q; set both or neither", t.Cert, t.Key)
	}
	if t.Cert != "" {
		pair, err := textfile.KeyPair(t.Cert, t.Key)
		if err != nil {
			return content, fmt.Errorf("certificate %s and key %s: %w", t.Cert, t.Key, err)
		}
		content.pairs = append(content.pairs, pair)
	}
	if t.CA != "" {
		if content.cas, err = certs.ReadCAs(t.CA); err != nil {
			return content, fmt.Errorf("the CA: %w", err)
		}
	}
	return content, nil
}

// follow returns the last valid content of the files, or nil if none is set.
func (t TLS) follow(log *slog.Logger) (*reload.Value[externalTLS], error) {
	if !t.on() {
		return nil, nil
	}
	first, err := t.read()
	if err != nil {
		return nil, errs.BadConfig("%s: %w", errs.Field("NATSTLS"), err)
	}
	return reload.New("TLS files for external NATS", first, func() (externalTLS, error) {
		next, err := t.read()
		if err == nil && t.Cert != "" {
			err = textfile.CheckDates(next.pairs[0])
		}
		return next, err
	}, log), nil
}

// option returns the option that secures a connection with the result of follow.
func (t TLS) option(files *reload.Value[externalTLS]) natsgo.Option {
	var (
		own     natsgo.TLSCertHandler
		trusted natsgo.RootCAsHandler
	)
	if t.Cert != "" {
		own = func() (tls.Certificate, error) { return files.Read().pairs[0], nil }
	}
	if t.CA != "" {
		trusted = func() (*x509.CertPool, error) { return files.Read().cas.Pool(), nil }
	}
	return natsgo.ClientTLSConfig(own, trusted)
}

// ownPublisher reports whether the connection that publishes events has its own user.
func (e *External) ownPublisher() bool { return e.PublisherURL != "" || e.PublisherLogin.on() }

// Timing of connections to external NATS. A server that fails silently is detected after a few
// pings, and the next one is tried. The delay grows after each round of attempts, because the
// server logs every rejected one.
const (
	externalPing      = 5 * time.Second
	minReconnectDelay = 200 * time.Millisecond
	maxReconnectDelay = 2 * time.Second
	fastRounds        = 5 // rounds at minReconnectDelay, long enough for a server to restart
)

func reconnectDelay(rounds int) time.Duration {
	return min(minReconnectDelay*time.Duration(max(1, rounds-fastRounds)), maxReconnectDelay)
}

// connection returns the URLs and options for one of the node's two connections.
func (e *External) connection(user string) (urls string, options []natsgo.Option, err error) {
	urls, login := e.URL, e.Login
	if user == publisherUser && e.ownPublisher() {
		login = e.PublisherLogin
		urls = e.PublisherURL
		if urls == "" {
			urls = withoutCredentials(e.URL) // those belong to the service user
		}
	}
	options = []natsgo.Option{
		natsgo.PingInterval(externalPing),
		natsgo.CustomReconnectDelay(reconnectDelay),
		natsgo.IgnoreAuthErrorAbort(), // an operator may correct the credentials while the node runs
	}
	if login.Creds != "" {
		options = append(options, reload.Creds(login.Creds))
	}
	if login.NKey != "" {
		key, err := reload.NKey(login.NKey)
		if err != nil {
			return "", nil, fmt.Errorf("node: the NKey in %s: %w", login.NKey, err)
		}
		options = append(options, key)
	}
	return urls, options, nil
}

// resolveServers keeps the IP addresses of a connection's servers at hand, because DNS may fail
// together with the current one.
func (b *Broker) resolveServers(ctx context.Context, conn *natsgo.Conn) {
	for ; ctx.Err() == nil; lifecycle.Tick(ctx, time.Second) {
		for _, server := range conn.Servers() {
			_, hostPort, _ := strings.Cut(server, "://")
			b.names.Refresh(hostPort)
		}
	}
}

// withoutCredentials removes the credentials from a list of URLs, so that it can be dialed as
// another user. To print a URL use [nats.Redact], which also handles malformed ones.
func withoutCredentials(urls string) string {
	list := strings.Split(urls, ",")
	for i, u := range list {
		scheme, server, complete := strings.Cut(strings.TrimSpace(u), "://")
		if !complete {
			scheme, server = "nats", scheme // the default of nats.go
		}
		list[i] = scheme + "://" + server[strings.LastIndexByte(server, '@')+1:]
	}
	return strings.Join(list, ",")
}

// isAuthError reports whether a server rejected the node's credentials.
func isAuthError(err error) bool {
	return errors.Is(err, natsgo.ErrAuthorization) || errors.Is(err, natsgo.ErrAuthExpired) || errors.Is(err, natsgo.ErrAuthRevoked) ||
		errors.Is(err, natsgo.ErrAccountAuthExpired)
}

// checkServicePermissions fails if the Service connection's user may not subscribe to requests.
// Otherwise a node that cannot serve any request would start silently. It subscribes to an unused
// key, so it takes no requests away from other nodes.
func (b *Broker) checkServicePermissions(ctx context.Context) error {
	conn := b.Service
	nobody := nuid.Next()
	for _, subject := range b.rejected.needed {
		sub, err := conn.SubscribeSync(strings.Replace(subject, ">", nobody, 1))
		if err != nil {
			return fmt.Errorf("node: subscribe: %w", err)
		}
		defer sub.Unsubscribe() // an error means that the server rejected the subscription
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout) // FlushWithContext needs a deadline, and ctx may have none
	defer cancel()
	if err := conn.FlushWithContext(ctx); err != nil {
		return fmt.Errorf("node: the NATS server at %s is not responding: %w", b.URL(), err)
	}
	if err := conn.LastError(); errors.Is(err, natsgo.ErrPermissionViolation) {
		return fmt.Errorf("%w: at %s the user of the node's %s connection may not subscribe to all requests and beacons; %s: %w",
			errs.ErrNotAllowed, b.URL(), serviceUser, b.allowSubscriptions(), err)
	}
	return nil
}
