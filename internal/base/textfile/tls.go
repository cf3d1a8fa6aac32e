package textfile

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strings"
	"time"
)

// KeyPair reads a certificate and its key from PEM files. The first file may also contain the
// intermediate certificates.
func KeyPair(cert, key string) (tls.Certificate, error) {
	certPEM, err := readPEM(cert)
	if err != nil {
		return tls.Certificate{}, err
	}
	keyPEM, err := readPEM(key)
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil && isEncrypted(keyPEM) {
		return pair, fmt.Errorf("the key in %s is protected by a passphrase, which cannot be entered on restart; save it without one: openssl pkey -in %s -out NEW", key, key)
	}
	return pair, err
}

// isEncrypted reports whether a PEM file contains a private key that is encrypted with a
// passphrase.
func isEncrypted(text []byte) bool {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasPrefix(block.Type, "ENCRYPTED ") || block.Headers["DEK-Info"] != "" {
			return true
		}
	}
	return false
}

// readPEM returns the text of a PEM file. Text between the blocks may have any encoding.
func readPEM(path string) ([]byte, error) {
	data, err := read(path)
	if err != nil {
		return nil, err
	}
	return normalizeLines(stripBOM(data)), nil
}

// Certificates returns the text of a PEM file with certificates. It returns an error if the file
// contains none.
func Certificates(path string) ([]byte, error) {
	text, err := readPEM(path)
	if err != nil {
		return nil, err
	}
	if !x509.NewCertPool().AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no certificate in PEM format", path)
	}
	return text, nil
}

// CertPool returns the certificates in a PEM file as a pool.
func CertPool(path string) (*x509.CertPool, error) {
	text, err := Certificates(path)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(text)
	return pool, nil
}

// CheckDates returns an error if a certificate has expired or is not valid yet.
func CheckDates(pair tls.Certificate) error {
	switch now, leaf := time.Now(), pair.Leaf; {
	case now.After(leaf.NotAfter):
		return fmt.Errorf("the certificate of %s expired on %s", leaf.Subject, leaf.NotAfter.UTC().Format(time.DateTime))
	case now.Before(leaf.NotBefore):
		return fmt.Errorf("the certificate of %s is not valid before %s", leaf.Subject, leaf.NotBefore.UTC().Format(time.DateTime))
	}
	return nil
}
