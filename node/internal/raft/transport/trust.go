package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"sync"
	"sync/atomic"
	"time"
)

// recheckTime is how long after a change of the CAs connections are checked, because a handshake
// that verified its peer before the change may finish after it.
const recheckTime = 3 * handshakeTimeout

// trust keeps connections from outliving the CA that vouched for their peers.
type trust struct {
	open sync.Map // of *trackedConn

	// Only [TLS.CloseUntrusted] uses these.
	cas     *x509.CertPool
	changed time.Time
	renewed map[string]bool // the members' public keys that cas vouched for at that time
}

// trackedConn is a connection that [TLS.CloseUntrusted] can find.
type trackedConn struct {
	*tls.Conn
	trust    *trust
	verified atomic.Bool // the handshake is complete, so ConnectionState does not block
}

func (t *trust) track(conn *tls.Conn) *trackedConn {
	c := &trackedConn{Conn: conn, trust: t}
	t.open.Store(c, nil)
	return c
}

// Close implements [net.Conn].
func (c *trackedConn) Close() error {
	defer c.trust.open.Delete(c)
	return c.Conn.Close()
}

// CloseUntrusted reads the files, and closes the Raft port's connections whose peers the CAs no
// longer vouch for. closeRoutes does the same for routes. Only one goroutine may call it, about once
// a second. t and both functions may be nil.
//
// members returns the certificates that each member presents now. A connection with older ones stays
// open if one of these is trusted and has the same key. A node keeps its key when the secret changes,
// so a rotation closes no route, which nats-server would redial only after a second.
//
// Nothing is checked while the CAs stay the same, so a certificate that expires closes no
// connection.
func (t *TLS) CloseUntrusted(members func() [][]*x509.Certificate, closeRoutes func(trusted func(tls.ConnectionState) bool) int) {
	if t == nil {
		return
	}
	c := t.files.Get()
	valid := func(shown []*x509.Certificate) bool {
		return len(shown) > 0 && c.verify(shown, "", x509.ExtKeyUsageAny) == nil // the handshake has checked host and usage
	}
	if !c.ca.Equal(t.trust.cas) {
		t.trust.renewed = make(map[string]bool)
		if members != nil {
			for _, shown := range members() {
				if valid(shown) {
					t.trust.renewed[string(shown[0].RawSubjectPublicKeyInfo)] = true
				}
			}
		}
		t.trust.cas, t.trust.changed = c.ca, time.Now()
	} else if time.Since(t.trust.changed) > recheckTime {
		return
	}
	trusted := func(peer tls.ConnectionState) bool {
		return t.trust.renewed[string(peer.PeerCertificates[0].RawSubjectPublicKeyInfo)] || valid(peer.PeerCertificates)
	}
	var closed int
	for key := range t.trust.open.Range {
		if conn := key.(*trackedConn); conn.verified.Load() && !trusted(conn.ConnectionState()) {
			conn.NetConn().Close() // closing the TLS connection would wait for the peer
			t.trust.open.Delete(conn)
			closed++
		}
	}
	if closeRoutes != nil {
		closed += closeRoutes(trusted)
	}
	if closed > 0 {
		t.log.Info("closed the connections to other nodes that were made with a CA or secret that is no longer trusted", "connections", closed)
	}
}

// Certificates connects to each of these Raft addresses, and returns the certificates that its node
// presents, or nil if there was no TLS handshake within [Timeout].
func (c *Client) Certificates(addresses []string) [][]*x509.Certificate {
	shown := make([][]*x509.Certificate, len(addresses))
	var handshakes sync.WaitGroup
	for i, address := range addresses {
		handshakes.Go(func() {
			conn, err := c.dial(context.Background(), "tcp", address)
			if err != nil {
				return
			}
			defer conn.Close()
			if secure, ok := conn.(*trackedConn); ok {
				shown[i] = secure.ConnectionState().PeerCertificates
			}
		})
	}
	handshakes.Wait()
	return shown
}
