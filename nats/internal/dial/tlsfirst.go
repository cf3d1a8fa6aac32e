package dial

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"io"
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/natslink"
)

// TLSFirst returns the option that wraps the dialer in TLS, for a load balancer that terminates it.
func TLSFirst() nats.Option {
	return func(o *nats.Options) error {
		dialer := o.CustomDialer
		if dialer == nil {
			dialer = &net.Dialer{Timeout: nats.DefaultTimeout}
		}
		o.CustomDialer = tlsFirstDialer{dialer, o}
		o.SkipHostLookup = true            // the dialer needs the host name to verify the certificate
		return nats.TLSHandshakeFirst()(o) // so that a later dialer cannot turn TLS off
	}
}

// tlsFirstDialer adds TLS in place of nats.go, which rejects a greeting that does not offer TLS
// even if it arrived over TLS.
type tlsFirstDialer struct {
	nats.CustomDialer
	options *nats.Options // read late, to honor the options that follow
}

var _ interface{ SkipTLSHandshake() bool } = tlsFirstDialer{} // nats.go finds it by a type assertion

// SkipTLSHandshake keeps nats.go from adding TLS again.
func (tlsFirstDialer) SkipTLSHandshake() bool { return true }

// Dial implements [nats.CustomDialer]. The handshake happens on first use, within the deadline that
// nats.go sets.
func (d tlsFirstDialer) Dial(network, address string) (net.Conn, error) {
	config, err := d.config(address)
	if err != nil {
		return nil, err
	}
	c, err := d.CustomDialer.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return &tlsFirstConn{Conn: tls.Client(c, config), timeout: cmp.Or(d.options.Timeout, nats.DefaultTimeout)}, nil
}

// config returns the TLS configuration for one connection.
func (d tlsFirstDialer) config(address string) (config *tls.Config, err error) {
	o := d.options
	if config = o.TLSConfig.Clone(); config == nil {
		config = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	if config.ServerName == "" {
		config.ServerName = tlsName(address, o.Servers)
	}
	if o.TLSCertCB != nil {
		cert, err := o.TLSCertCB()
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{cert}
	}
	if o.RootCAsCB != nil {
		config.RootCAs, err = o.RootCAsCB()
	}
	return config, err
}

// tlsName returns the name for which the certificate at an address must be valid. As in nats.go, a
// discovered IP address is verified against a host name that the application has passed.
func tlsName(address string, servers []string) string {
	host, _, _ := net.SplitHostPort(address) // the dialer rejects an invalid address
	name := host
	for _, server := range servers {
		if !strings.Contains(server, "://") {
			server = "nats://" + server
		}
		switch u, err := url.Parse(server); {
		case err != nil:
		case u.Hostname() == host:
			return host
		case net.ParseIP(name) != nil && net.ParseIP(u.Hostname()) == nil:
			name = u.Hostname()
		}
	}
	return name
}

// tlsFirstConn is a TLS connection that adds the offer of TLS to the server's greeting.
type tlsFirstConn struct {
	*tls.Conn
	timeout time.Duration // for the greeting
	reader  io.Reader     // nil before the first read
}

func (c *tlsFirstConn) Read(p []byte) (int, error) {
	if c.reader == nil {
		if err := c.Handshake(); err != nil {
			return 0, err
		}
		// A balancer completes the handshake even if its server is frozen, so only the greeting
		// earns the extra time that a slowConn gives.
		c.SetReadDeadline(time.Now().Add(c.timeout)) // fails only if the connection is closed
		const greeting = "INFO {"
		start := make([]byte, len(greeting))
		if _, err := io.ReadFull(c.Conn, start); err != nil {
			return 0, err
		}
		c.SetReadDeadline(time.Now().Add(natslink.BusyLoginTimeout(c.timeout)))
		if string(start) == greeting { // not over WebSocket, which needs no offer
			start = append(start, `"tls_available":true,`...)
		}
		c.reader = io.MultiReader(bytes.NewReader(start), c.Conn)
	}
	return c.reader.Read(p)
}
