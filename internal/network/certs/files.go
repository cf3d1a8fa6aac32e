package certs

import (
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/base/textfile"
)

// Files returns the paths of the files in a node's directory: its certificate, the key for it,
// and the certificate of the CA.
func Files(dir string) (cert, key, ca string) {
	return filepath.Join(dir, "node.pem"), filepath.Join(dir, "node.key"), filepath.Join(dir, "ca.pem")
}

// validity is long, because a cluster stops working when its certificates expire.
const validity = 10 * 365 * 24 * time.Hour

// OpenAuthority returns the CA in a directory, and creates one if there is none. It fails instead
// if the directory already holds node certificates, because those nodes would reject all nodes of a
// new CA.
func OpenAuthority(dir string) (*Authority, error) {
	certFile, keyFile := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "ca.key")
	pair, err := textfile.KeyPair(certFile, keyFile)
	if err == nil {
		signer, ok := pair.PrivateKey.(crypto.Signer)
		if !ok || !pair.Leaf.IsCA {
			return nil, fmt.Errorf("%s is not a CA certificate", certFile)
		}
		return &Authority{pair.Leaf, signer}, nil
	}
	for _, file := range []string{certFile, keyFile} {
		if _, statErr := os.Stat(file); !errors.Is(statErr, fs.ErrNotExist) {
			return nil, fmt.Errorf("the CA in %s cannot be used: %w", dir, err)
		}
	}
	if nodes, _ := filepath.Glob(filepath.Join(dir, "*", "node.pem")); len(nodes) > 0 { // fails only for a bad pattern
		return nil, fmt.Errorf("%s contains node certificates but not their CA; restore its ca.pem and ca.key, or use another directory", dir)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	key, err := NewKey()
	if err != nil {
		return nil, err
	}
	a, err := newAuthority(key)
	if err != nil {
		return nil, err
	}
	return a, errors.Join(writeKey(keyFile, key), writeCert(certFile, a.Cert.Raw))
}

func newAuthority(key crypto.Signer) (*Authority, error) {
	now := time.Now()
	return New("Watchcast cluster CA", key, now.Add(-24*time.Hour), now.Add(validity)) // other hosts' clocks may be behind
}

// RenewAuthority replaces the CA's certificate in a directory with one that expires later. The key
// stays the same, so old and new node certificates verify against both CA certificates, and nodes
// can get the new files one at a time.
func RenewAuthority(dir string) (*Authority, error) {
	if _, err := os.Stat(filepath.Join(dir, "ca.pem")); err != nil { // OpenAuthority would create a CA
		return nil, fmt.Errorf("%s has no CA to renew: %w", dir, err)
	}
	old, err := OpenAuthority(dir)
	if err != nil {
		return nil, err
	}
	a, err := newAuthority(old.key)
	if err != nil {
		return nil, err
	}
	return a, replace(dir, certPEM("ca.pem", a.Cert.Raw))
}

// WriteNode creates the directory of a node, with a certificate for hosts. It fails if the
// directory exists.
func (a *Authority) WriteNode(dir, id string, hosts ...string) (err error) {
	node, err := a.Issue(id, hosts...)
	if err != nil {
		return err
	}
	// Rename a temporary directory, so that the node's directory is complete or does not exist.
	temp, err := os.MkdirTemp(filepath.Dir(dir), "."+id+"-")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.RemoveAll(temp))
		}
	}()
	cert, key, ca := Files(temp)
	if err := errors.Join(writeKey(key, node.PrivateKey), writeCert(cert, node.Certificate[0]), writeCert(ca, a.Cert.Raw)); err != nil {
		return err
	}
	return os.Rename(temp, dir)
}

// RenewNode is [Authority.WriteNode] for an existing directory. It replaces the node's files and
// leaves any others alone.
func (a *Authority) RenewNode(dir, id string, hosts ...string) error {
	node, err := a.Issue(id, hosts...)
	if err != nil {
		return err
	}
	key, err := x509.MarshalPKCS8PrivateKey(node.PrivateKey)
	if err != nil {
		return err
	}
	return replace(dir, pemFile("node.key", "PRIVATE KEY", key, 0o600), certPEM("node.pem", node.Certificate[0]), certPEM("ca.pem", a.Cert.Raw))
}

func pemFile(name, kind string, der []byte, mode fs.FileMode) atomicfile.File {
	return atomicfile.File{Name: name, Data: pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), Mode: mode}
}

func certPEM(name string, der []byte) atomicfile.File {
	return pemFile(name, "CERTIFICATE", der, 0o644)
}

// replace writes all files before it renames the first, because an old certificate does not match a
// new key.
func replace(dir string, files ...atomicfile.File) error {
	return atomicfile.Replace(context.Background(), dir, files, func(path string) string { return path + ".new" })
}

// ReadNode returns the certificate and key in the directory of a node.
func ReadNode(dir string) (tls.Certificate, error) {
	cert, key, _ := Files(dir)
	return textfile.KeyPair(cert, key)
}

func writeKey(path string, key crypto.PrivateKey) error {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	return write(path, "PRIVATE KEY", der, 0o600)
}

func writeCert(path string, der []byte) error { return write(path, "CERTIFICATE", der, 0o644) }

// write creates a file. It fails if the file exists.
func write(path, kind string, der []byte, mode fs.FileMode) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	return errors.Join(pem.Encode(f, &pem.Block{Type: kind, Bytes: der}), f.Close())
}
