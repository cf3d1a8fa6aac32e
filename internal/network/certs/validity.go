package certs

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/watchcast/watchcast/internal/base/textfile"
)

// ErrNotValidYet means that a certificate will be accepted later. The host's clock is probably
// behind.
var ErrNotValidYet = errors.New("not valid yet")

// CAs are the certificates in a CA file, which holds several during a rotation. Unlike
// [x509.CertPool], they reveal their dates.
type CAs []*x509.Certificate

// ReadCAs reads a PEM file, which must contain a certificate.
func ReadCAs(path string) (CAs, error) {
	text, err := textfile.Certificates(path)
	return ParseCAs(text), err
}

// ParseCAs returns the certificates in PEM text. It skips the same blocks as
// [x509.CertPool.AppendCertsFromPEM].
func ParseCAs(text []byte) (all CAs) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" && len(block.Headers) == 0 {
			all = append(all, cert)
		}
	}
	return all
}

// Pool returns the certificates as a pool.
func (cas CAs) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	for _, ca := range cas {
		pool.AddCert(ca)
	}
	return pool
}

// Verify checks a certificate as a peer would that trusts cas. The error wraps [ErrNotValidYet] if
// waiting is enough.
func (cas CAs) Verify(pair tls.Certificate, use x509.ExtKeyUsage) error {
	between := intermediates(pair)
	options := x509.VerifyOptions{Roots: cas.Pool(), Intermediates: between.Pool(), KeyUsages: []x509.ExtKeyUsage{use}}
	now := time.Now() // before Verify, which may fail for a date that passes right afterward
	_, err := pair.Leaf.Verify(options)
	if err == nil {
		return nil
	}
	for _, cert := range slices.Concat(CAs{pair.Leaf}, between, cas) {
		if options.CurrentTime = cert.NotBefore; !cert.NotBefore.After(now) {
			continue
		}
		if _, later := pair.Leaf.Verify(options); later == nil {
			return fmt.Errorf("%q is %w: it starts at %s, and this host's clock shows %s; correct the clock, or wait",
				cert.Subject, ErrNotValidYet, cert.NotBefore.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
		} else if cert == pair.Leaf {
			err = later // the fault that waiting does not fix
		}
	}
	return err
}

// Expiry returns the time until which the pairs are accepted and one of cas is valid, or zero if
// there are neither.
func (cas CAs) Expiry(pairs ...tls.Certificate) (end time.Time) {
	for _, ca := range cas {
		end = latest(end, ca.NotAfter)
	}
	for _, pair := range pairs {
		end = Earliest(end, cas.chainExpiry(pair))
	}
	return end
}

// chainExpiry returns when the longest-lived chain of a certificate expires. Intermediates that
// this chain does not need are ignored, such as one that an expiring root has cross-signed.
func (cas CAs) chainExpiry(pair tls.Certificate) (end time.Time) {
	if pair.Leaf == nil {
		return end
	}
	between := intermediates(pair)
	for _, roots := range []*x509.CertPool{cas.Pool(), nil} { // nil is the system's pool
		for _, at := range []time.Time{time.Now(), pair.Leaf.NotBefore} { // Verify ignores CAs that are not valid at the given time
			chains, _ := pair.Leaf.Verify(x509.VerifyOptions{
				Roots:         roots,
				Intermediates: between.Pool(),
				CurrentTime:   at,
				KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
			})
			for _, chain := range chains {
				var until time.Time
				for _, cert := range chain {
					until = Earliest(until, cert.NotAfter)
				}
				end = latest(end, until)
			}
		}
		if !end.IsZero() {
			return end
		}
	}
	// Bundles often keep a cross-signature from a root that expired long ago. If it predates the
	// certificate, peers must be using another root. The certificate's own issuer is always needed.
	return slices.DeleteFunc(between, func(ca *x509.Certificate) bool {
		return ca.NotAfter.Before(pair.Leaf.NotBefore) && !slices.Equal(ca.RawSubject, pair.Leaf.RawIssuer)
	}).issuedUntil(pair.Leaf)
}

// issuedUntil is chainExpiry for a certificate whose root only the peers know. It follows the
// issuers among cas.
func (cas CAs) issuedUntil(cert *x509.Certificate) time.Time {
	if cert.CheckSignatureFrom(cert) == nil { // a root
		return cert.NotAfter
	}
	var issuers time.Time
	for i, ca := range cas {
		if slices.Equal(cert.RawIssuer, ca.RawSubject) && cert.CheckSignatureFrom(ca) == nil {
			issuers = latest(issuers, slices.Concat(cas[:i], cas[i+1:]).issuedUntil(ca))
		}
	}
	return Earliest(cert.NotAfter, issuers)
}

// intermediates returns the certificates that follow the leaf.
func intermediates(pair tls.Certificate) (all CAs) {
	for _, der := range pair.Certificate[1:] {
		if cert, err := x509.ParseCertificate(der); err == nil {
			all = append(all, cert)
		}
	}
	return all
}

// Earliest returns the earliest of the times that are not zero, or zero if there is none.
func Earliest(times ...time.Time) (first time.Time) {
	for _, t := range times {
		if first.IsZero() || !t.IsZero() && t.Before(first) {
			first = t
		}
	}
	return first
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
