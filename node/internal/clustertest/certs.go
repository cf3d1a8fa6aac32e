package clustertest

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/watchcast/watchcast/node"
)

// Authority is a CA for tests.
type Authority struct {
	t    *testing.T
	key  *ecdsa.PrivateKey
	Cert *x509.Certificate
	PEM  []byte

	NodeKey *ecdsa.PrivateKey // for all nodes; if nil, each gets a new one
}

// NewAuthority generates a CA.
func NewAuthority(t *testing.T) *Authority {
	t.Helper()
	a := &Authority{t: t, key: NewKey(t)}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "CA of " + t.Name()},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	a.Cert, a.PEM = a.sign(template, template, a.key)
	return a
}

// NewKey generates a private key.
func NewKey(t *testing.T) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func (a *Authority) sign(template, parent *x509.Certificate, key *ecdsa.PrivateKey) (*x509.Certificate, []byte) {
	a.t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, a.key)
	if err != nil {
		a.t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		a.t.Fatal(err)
	}
	return cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// Issue writes the files of a node. Its certificate is for 127.0.0.1 unless changes say otherwise.
func (a *Authority) Issue(changes ...func(*x509.Certificate)) node.RaftTLS {
	a.t.Helper()
	dir := a.t.TempDir()
	f := node.RaftTLS{Cert: filepath.Join(dir, "node.pem"), Key: filepath.Join(dir, "node.key"), CA: filepath.Join(dir, "ca.pem")}
	a.Into(f, changes...)
	return f
}

// Into is [Authority.Issue] for existing files, which it overwrites.
func (a *Authority) Into(f node.RaftTLS, changes ...func(*x509.Certificate)) {
	a.t.Helper()
	serial, err := rand.Int(rand.Reader, big.NewInt(1<<62))
	if err != nil {
		a.t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: "node"},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(time.Hour),
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, change := range changes {
		change(template)
	}
	key := cmp.Or(a.NodeKey, NewKey(a.t))
	_, cert := a.sign(template, a.Cert, key)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		a.t.Fatal(err)
	}
	for path, data := range map[string][]byte{f.CA: a.PEM, f.Cert: cert, f.Key: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})} {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			a.t.Fatal(err)
		}
	}
}

// TLSBlock returns a tls section for a config file. With mutual, it also includes a CA and requires
// client certificates.
func TLSBlock(files node.RaftTLS, mutual bool) string {
	block := `tls { timeout: 30, cert_file: "` + files.Cert + `", key_file: "` + files.Key + `"`
	if mutual {
		block += `, ca_file: "` + files.CA + `", verify: true`
	}
	return block + " }"
}
