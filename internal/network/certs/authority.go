// Package certs issues the certificates with which the nodes of a cluster authenticate each
// other, and defines where a directory holds them.
package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net"
	"time"
)

// NodeName is a DNS name in every node's certificate. Nodes and NATS servers verify this name
// instead of the address that they dialed, so a node may have any address.
const NodeName = "node.watchcast"

// Authority is a certificate authority (CA) for the nodes of a cluster.
type Authority struct {
	Cert *x509.Certificate
	key  crypto.Signer
}

// New returns a CA with the given key. Its certificates are valid between the two times.
func New(name string, key crypto.Signer, from, until time.Time) (*Authority, error) {
	template := &x509.Certificate{
		SerialNumber:          serial(),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             from,
		NotAfter:              until,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return &Authority{cert, key}, err
}

// Issue returns a certificate with a new key for a node. The certificate is valid for hosts,
// which are DNS names or IP addresses, and for [NodeName], at both ends of a connection.
func (a *Authority) Issue(name string, hosts ...string) (tls.Certificate, error) {
	key, err := NewKey()
	if err != nil {
		return tls.Certificate{}, err
	}
	der, err := a.Certify(key.Public(), name, hosts...)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// Certify is [Authority.Issue] for an existing key. It returns the certificate in DER.
func (a *Authority) Certify(key crypto.PublicKey, name string, hosts ...string) ([]byte, error) {
	template := &x509.Certificate{
		SerialNumber: serial(),
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    a.Cert.NotBefore,
		NotAfter:     a.Cert.NotAfter,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:     []string{NodeName},
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return x509.CreateCertificate(rand.Reader, template, a.Cert, key, a.key)
}

// NewKey returns a key of a type that all browsers support.
func NewKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

func serial() *big.Int {
	var random [16]byte
	rand.Read(random[:]) // never fails
	return new(big.Int).SetBytes(random[:])
}
