package transport

import (
	"bytes"
	"cmp"
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"runtime/debug"
	"sync"
	"time"

	"golang.org/x/crypto/argon2"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/network/reload"
)

const handshakeTimeout = 5 * time.Second

// TLS encrypts and authenticates connections between nodes.
type TLS struct {
	files            *reload.Value[*credentials]
	HandshakeTimeout time.Duration // for connections that this node has accepted
	log              *slog.Logger

	// badPeer explains why a peer without a valid certificate is refused. If it is empty, the error
	// from crypto/tls is used.
	badPeer string
	noTLS   string // why a peer that does not use TLS is refused, and what to do

	trust trust
}

// NewTLS reads the files. advertise is the address at which other nodes dial this one. If it is not
// empty, the certificate must cover it.
func NewTLS(files TLSFiles, advertise string, log *slog.Logger) (*TLS, error) {
	c, err := files.read()
	if err != nil {
		return nil, err
	}
	if advertise != "" {
		host, _, err := net.SplitHostPort(advertise)
		if err == nil {
			err = c.cert.Leaf.VerifyHostname(host)
		}
		if err != nil {
			return nil, fmt.Errorf("certificate %s does not cover %s, the address at which other nodes dial this one; issue a certificate that does: %w", files.Cert, advertise, err)
		}
	}
	return newTLS(reload.New("Raft TLS files", c, files.read, log), log), nil
}

func newTLS(files *reload.Value[*credentials], log *slog.Logger) *TLS {
	t := &TLS{files: files, HandshakeTimeout: handshakeTimeout, log: log, noTLS: "it does not speak TLS; use the same --raft-ca, and a certificate from that CA, on every node"}
	t.trust.cas = files.Get().ca
	return t
}

// Reload rereads the files. Each connection also does that, but it can be slow after a secret
// changes.
func (t *TLS) Reload() { t.files.Read() }

// Rejected reports whether the files have changed, and cannot be used. It may read them. t may be
// nil.
func (t *TLS) Rejected() bool { return t != nil && t.files.Rejected() }

// Expiry returns when the certificate in use or its CA expires, or zero if it is not from a file. t
// may be nil.
func (t *TLS) Expiry() time.Time {
	if t == nil {
		return time.Time{}
	}
	c := t.files.Read()
	return c.fileCAs.Expiry(c.file)
}

// Brokers returns the configuration for the routes between NATS servers, which nats-server encrypts
// itself. It works for both ends of a route, and requires every certificate to cover
// [certs.NodeName].
func (t *TLS) Brokers() *tls.Config {
	config := t.clientConfig(certs.NodeName)
	config.GetConfigForClient = t.serverConfig
	return config
}

// clientConfig returns the configuration for an outgoing connection to host. The files are reread
// for each connection, and sessions are never resumed, so that every connection is checked against
// the current files.
func (t *TLS) clientConfig(host string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		ServerName: host,
		// VerifyConnection verifies the certificate in place of crypto/tls.
		InsecureSkipVerify: true,
		VerifyConnection: func(peer tls.ConnectionState) error {
			c := t.files.Read()
			return c.verify(peer.PeerCertificates, cmp.Or(c.name, host), x509.ExtKeyUsageServerAuth)
		},
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &t.files.Read().cert, nil },
		SessionTicketsDisabled: true,
	}
}

// serverConfig returns the configuration for one incoming connection.
func (t *TLS) serverConfig(*tls.ClientHelloInfo) (*tls.Config, error) {
	c := t.files.Read()
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{c.cert},
		ClientAuth:   tls.RequireAnyClientCert, // VerifyConnection verifies it
		VerifyConnection: func(peer tls.ConnectionState) error {
			return c.verify(peer.PeerCertificates, "", x509.ExtKeyUsageClientAuth)
		},
		SessionTicketsDisabled: true,
	}, nil
}

// client secures a connection that this node has dialed.
func (t *TLS) client(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	secure := tls.Client(conn, t.clientConfig(host))
	if err := secure.HandshakeContext(ctx); err != nil {
		if untrusted := (*tls.CertificateVerificationError)(nil); t.badPeer != "" && errors.As(err, &untrusted) {
			return nil, errors.New(t.badPeer) // callers add the address
		}
		return nil, fmt.Errorf("TLS with %s: %w", addr, err)
	}
	tracked := t.trust.track(secure)
	tracked.verified.Store(true)
	return tracked, nil
}

// server secures a connection that this node has accepted. The TLS handshake takes place in the
// first Read, so that a slow peer does not delay the goroutine that accepts connections.
func (t *TLS) server(conn net.Conn) net.Conn {
	secure := tls.Server(conn, &tls.Config{GetConfigForClient: t.serverConfig})
	return &serverConn{trackedConn: t.trust.track(secure), tls: t}
}

type serverConn struct {
	*trackedConn
	tls *TLS

	once   sync.Once
	failed bool
}

func (c *serverConn) Read(b []byte) (int, error) {
	c.once.Do(c.handshake)
	if c.failed {
		return 0, io.EOF // the reason was logged, and Raft does not log io.EOF
	}
	return c.Conn.Read(b)
}

func (c *serverConn) handshake() {
	ctx, cancel := context.WithTimeout(context.Background(), c.tls.HandshakeTimeout)
	defer cancel()
	err := c.HandshakeContext(ctx)
	if err == nil {
		c.verified.Store(true)
		return
	}
	c.failed = true
	if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) {
		return // a port check that sent nothing, or this node is closing
	}
	hint := cmp.Or(c.tls.badPeer, "is it a node with a certificate from the same CA?")
	if notTLS := (tls.RecordHeaderError{}); errors.As(err, &notTLS) {
		hint = c.tls.noTLS
	}
	// crypto/tls also reports the peer's alerts as an OpError, but those have the operation "remote
	// error".
	if broken, ok := errors.AsType[*net.OpError](err); ok && (broken.Op == "read" || broken.Op == "write") ||
		errors.Is(err, context.DeadlineExceeded) || errors.Is(err, io.ErrUnexpectedEOF) {
		hint = "the handshake timed out or was interrupted; check the network, and the load on both nodes"
	}
	c.tls.log.Warn("refused a connection to the Raft address: "+hint,
		"remote", c.RemoteAddr().String(), "error", err)
}

// TLSFiles are the paths of the PEM files for connections between nodes.
type TLSFiles struct{ Cert, Key, CA string }

// read reads and checks the files. An error names the file that is wrong.
func (f TLSFiles) read() (*credentials, error) {
	cas, err := certs.ReadCAs(f.CA)
	if err != nil {
		return nil, fmt.Errorf("the CA: %w", err)
	}
	c := &credentials{ca: cas.Pool(), fileCAs: cas}
	if c.cert, err = textfile.KeyPair(f.Cert, f.Key); err != nil {
		return nil, fmt.Errorf("certificate %s and key %s: %w", f.Cert, f.Key, err)
	}
	c.file = c.cert
	for _, der := range c.cert.Certificate[1:] {
		if _, err := x509.ParseCertificate(der); err != nil {
			return nil, fmt.Errorf("certificate %s: %w", f.Cert, err)
		}
	}
	// Check the certificate as other nodes will. To them this node is both a server and a client.
	for _, use := range []struct {
		of   x509.ExtKeyUsage
		name string
	}{{x509.ExtKeyUsageServerAuth, "serverAuth"}, {x509.ExtKeyUsageClientAuth, "clientAuth"}} {
		if err := cas.Verify(c.cert, use.of); err != nil {
			return nil, fmt.Errorf("certificate %s is not valid for %s with the CA in %s: %w", f.Cert, use.name, f.CA, err)
		}
	}
	return c, nil
}

// credentials are the contents of the files.
type credentials struct {
	// file and fileCAs omit what is derived from secrets. They are empty if no files are
	// configured.
	file    tls.Certificate
	fileCAs certs.CAs
	// cert may hold several certificates for its key, from different CAs; see verify.
	cert tls.Certificate
	ca   *x509.CertPool
	// name is a host name that every node's certificate covers. If it is empty, a certificate must
	// cover the dialed host.
	name string
}

var _ reload.Certified = (*credentials)(nil)

// Leaf returns the certificate from the files, for logging.
func (c *credentials) Leaf() *x509.Certificate { return c.file.Leaf }

// verify accepts a peer if a trusted CA has signed a certificate for the key that the peer proved
// it owns. host is empty for an incoming connection.
//
// crypto/tls verifies only the first certificate. During a rotation, a node presents one
// certificate from each CA for the same key, so that nodes that trust only one of the two accept
// it.
func (c *credentials) verify(shown []*x509.Certificate, host string, use x509.ExtKeyUsage) error {
	options := x509.VerifyOptions{Roots: c.ca, Intermediates: x509.NewCertPool(), DNSName: host, KeyUsages: []x509.ExtKeyUsage{use}}
	for _, cert := range shown[1:] {
		options.Intermediates.AddCert(cert)
	}
	var refused error
	for _, cert := range shown {
		if !bytes.Equal(cert.RawSubjectPublicKeyInfo, shown[0].RawSubjectPublicKeyInfo) {
			continue // the peer has not proved that it owns this key
		}
		_, err := cert.Verify(options)
		if err == nil {
			return nil
		}
		refused = cmp.Or(refused, err)
	}
	return &tls.CertificateVerificationError{UnverifiedCertificates: shown, Err: refused}
}

// SharedTLS secures connections between nodes with certificates that carry the same host name on
// every node, so that addresses can change. The certificates come from a directory written by
// package certs, from secrets, or from both. A node accepts peers that match any of these sources,
// which lets a running cluster migrate from one to another. dir may be empty; if it is set, secrets
// may return nothing. secrets is called for each connection.
func SharedTLS(dir string, secrets func() ([]string, error), log *slog.Logger) (*TLS, error) {
	return (&shared{dir: dir, secrets: secrets}).tls(log)
}

// shared reads the credentials of [SharedTLS].
type shared struct {
	dir     string
	secrets func() ([]string, error)

	mu      sync.Mutex
	own     crypto.Signer           // key of a node without a directory
	derived map[string]*derivedCert // cached by secret, because deriving a CA is slow
}

// derivedCert is the CA and certificate derived from one secret.
type derivedCert struct {
	ca   *certs.Authority
	key  crypto.PublicKey // of the certificate
	cert []byte
}

func (s *shared) tls(log *slog.Logger) (*TLS, error) {
	c, err := s.read()
	if err != nil {
		return nil, err
	}
	name := "cluster secret"
	if s.dir != "" {
		name = "certificates in " + s.dir
	}
	t := newTLS(reload.New(name, c, s.read, log), log)
	if s.dir == "" {
		t.badPeer = "it has a different cluster secret, or is not a node"
		t.noTLS = "it does not speak TLS; start every node with the same cluster secret, and none with --insecure"
	}
	return t, nil
}

func (s *shared) read() (*credentials, error) {
	// The secrets are read under the lock. A caller with an older list would otherwise evict a CA, or
	// derive a removed one again, and every handshake would wait for that.
	s.mu.Lock()
	defer s.mu.Unlock()
	secrets, err := s.secrets()
	if err != nil {
		return nil, err
	}
	c := &credentials{ca: x509.NewCertPool()}
	if s.dir != "" {
		if c, err = readDir(s.dir); err != nil {
			return nil, err
		}
	}
	c.name = certs.NodeName
	if err := s.add(c, secrets); err != nil {
		return nil, fmt.Errorf("generate a certificate from the cluster secret: %w", err)
	}
	return c, nil
}

// readDir reads the files that package certs has written to a directory.
func readDir(dir string) (*credentials, error) {
	var files TLSFiles
	files.Cert, files.Key, files.CA = certs.Files(dir)
	c, err := files.read()
	if err != nil {
		return nil, err
	}
	if err := c.cert.Leaf.VerifyHostname(certs.NodeName); err != nil {
		return nil, fmt.Errorf("certificate %s was not generated by watchcast certs: %w", files.Cert, err)
	}
	return c, nil
}

// add adds the CA of each secret, and a certificate from it for the node's key. The node shows all
// of them, so that a peer with any of the secrets accepts it. The caller must hold s.mu.
func (s *shared) add(c *credentials, secrets []string) (err error) {
	if c.cert.PrivateKey == nil {
		if s.own == nil {
			if s.own, err = certs.NewKey(); err != nil {
				return err
			}
		}
		c.cert.PrivateKey = s.own
	}
	key := c.cert.PrivateKey.(crypto.Signer).Public()
	made := make(map[string]*derivedCert)
	var shown [][]byte
	for _, secret := range secrets {
		one := s.derived[secret]
		if one == nil {
			one = &derivedCert{}
			if one.ca, err = secretAuthority(secret); err != nil {
				return err
			}
		}
		if same, ok := one.key.(interface{ Equal(crypto.PublicKey) bool }); !ok || !same.Equal(key) {
			if one.cert, err = one.ca.Certify(key, "node"); err != nil {
				return err
			}
			one.key = key
		}
		made[secret] = one
		c.ca.AddCert(one.ca.Cert)
		shown = append(shown, one.cert)
	}
	s.derived = made
	if len(shown) > 0 {
		c.cert.Certificate, c.cert.Leaf = append(shown, c.cert.Certificate...), nil
	}
	return nil
}

// These values must never change, because nodes of different releases must derive the same CA from
// them. The parameters are the second recommendation of RFC 9106, and make each guess at a secret
// cost a quarter of a second and 64 MiB.
const (
	secretCA      = "CA from a cluster secret"
	secretSalt    = "watchcast cluster secret 1"
	secretTime    = 3
	secretMemory  = 64 << 10 // KiB
	secretThreads = 4
)

// secretAuthority derives the CA for a secret. Neither it nor its certificates expire, because node
// clocks may be wrong. Expiry would add no security, since a process that holds the certificate
// also holds the secret.
func secretAuthority(secret string) (*certs.Authority, error) {
	debug.FreeOSMemory() // on a small host, argon2 does not fit beside a running node's garbage
	seed := argon2.IDKey([]byte(secret), []byte(secretSalt), secretTime, secretMemory, secretThreads, ed25519.SeedSize)
	// Without this, the process would keep the memory that argon2 has used for minutes.
	debug.FreeOSMemory()
	never := time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC) // RFC 5280: does not expire
	return certs.New(secretCA, ed25519.NewKeyFromSeed(seed), time.Unix(0, 0), never)
}
