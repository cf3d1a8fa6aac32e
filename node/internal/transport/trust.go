package transport

import (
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
// longer vouch for. closeRoutes does the same for routes, and may be nil. Only one goroutine may
// call it, about once a second. t may be nil.
//
// Nothing is checked while the CAs stay the same, so a certificate that expires closes no
// connection.
func (t *TLS) CloseUntrusted(closeRoutes func(trusted func(tls.ConnectionState) bool) int) {
	if t == nil {
		return
	}
	c := t.files.Get()
	if !c.ca.Equal(t.trust.cas) {
		t.trust.cas, t.trust.changed = c.ca, time.Now()
	}
	if time.Since(t.trust.changed) > recheckTime {
		return
	}
	trusted := func(peer tls.ConnectionState) bool {
		return c.verify(peer.PeerCertificates, "", x509.ExtKeyUsageAny) == nil // the handshake has checked host and usage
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
