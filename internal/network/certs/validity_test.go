package certs

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"testing"
	"time"
)

// issuer generates certificates. Those with the same name have the same key.
type issuer struct {
	t    *testing.T
	keys map[string]crypto.Signer
	now  time.Time
}

func newIssuer(t *testing.T) *issuer {
	return &issuer{t, make(map[string]crypto.Signer), time.Now().Truncate(time.Second)}
}

func (i *issuer) day(n int) time.Time { return i.now.Add(time.Duration(n) * 24 * time.Hour) }

// issue returns a certificate that is valid between two days, counted from now.
func (i *issuer) issue(name, by string, from, until int) *x509.Certificate {
	i.t.Helper()
	var err error
	for _, name := range []string{name, by} {
		if i.keys[name] == nil {
			if i.keys[name], err = NewKey(); err != nil {
				i.t.Fatal(err)
			}
		}
	}
	template := &x509.Certificate{
		SerialNumber: serial(), Subject: pkix.Name{CommonName: name}, NotBefore: i.day(from), NotAfter: i.day(until),
		IsCA: name != "leaf", BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: pkix.Name{CommonName: by}}, i.keys[name].Public(), i.keys[by])
	if err != nil {
		i.t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		i.t.Fatal(err)
	}
	return cert
}

func pairOf(chain CAs) tls.Certificate {
	pair := tls.Certificate{Leaf: chain[0]}
	for _, cert := range chain {
		pair.Certificate = append(pair.Certificate, cert.Raw)
	}
	return pair
}

// TestExpiryCountsWhatIsNeeded: intermediates and CAs count unless the certificate is accepted
// without them.
func TestExpiryCountsWhatIsNeeded(t *testing.T) {
	i := newIssuer(t)
	leaf, root, other := i.issue("leaf", "middle", -9, 90), i.issue("root", "root", -9, 900), i.issue("other", "other", -9, 3)
	middle, expiring, expired := i.issue("middle", "root", -9, 300), i.issue("middle", "root", -9, 3), i.issue("middle", "root", -9, -1)
	crossSigned := i.issue("root", "other", -9, 3)
	for name, c := range map[string]struct {
		chain, cas CAs
		days       int
	}{
		"leaf":                        {CAs{leaf, middle}, CAs{root}, 90},
		"intermediate":                {CAs{leaf, expiring}, CAs{root}, 3},
		"intermediate, no CA":         {CAs{leaf, expiring}, nil, 3},
		"intermediate, CA of clients": {CAs{leaf, expiring}, CAs{i.issue("clients", "clients", -9, 900)}, 3},
		"expired intermediate":        {CAs{leaf, expired}, CAs{root}, -1},
		"expired intermediate, no CA": {CAs{leaf, expired}, nil, -1},
		"renewed intermediate, no CA": {CAs{leaf, expiring, middle}, nil, 90},
		"unrelated certificate":       {CAs{leaf, middle, other}, nil, 90},
		"cross-signed root":           {CAs{leaf, middle, crossSigned}, CAs{root}, 90},
		"cross-signed root, no CA":    {CAs{leaf, middle, crossSigned, root}, nil, 90},
		"second intermediate, no CA":  {CAs{leaf, middle, crossSigned}, nil, 3},
		"obsolete cross-signature":    {CAs{leaf, middle, i.issue("root", "other", -900, -99)}, nil, 90},
		"obsolete intermediate":       {CAs{leaf, i.issue("middle", "root", -900, -99)}, nil, -99},
		"CA":                          {CAs{leaf, middle}, CAs{i.issue("root", "root", -9, 3), i.issue("next", "next", -9, 900)}, 3},
		"retired CA":                  {CAs{leaf, middle}, CAs{other, root}, 90},
		"CA of clients":               {CAs{leaf, middle}, CAs{other}, 3},
	} {
		if got := c.cas.Expiry(pairOf(c.chain)); !got.Equal(i.day(c.days)) {
			t.Errorf("%s: expires in %v; want %d days", name, got.Sub(i.now), c.days)
		}
	}
}

// TestNotValidYet: the error shows whether waiting is enough, wherever in the chain the date is.
func TestNotValidYet(t *testing.T) {
	i := newIssuer(t)
	leaf, middle, root := i.issue("leaf", "middle", -9, 9), i.issue("middle", "root", -9, 9), i.issue("root", "root", -9, 9)
	earlyLeaf, earlyRoot := i.issue("leaf", "middle", 1, 9), i.issue("root", "root", 2, 9)
	for name, c := range map[string]struct {
		chain, cas CAs
		want       bool
	}{
		"leaf":                 {CAs{earlyLeaf, middle}, CAs{root}, true},
		"intermediate":         {CAs{leaf, i.issue("middle", "root", 1, 9)}, CAs{root}, true},
		"CA":                   {CAs{leaf, middle}, CAs{earlyRoot}, true},
		"leaf and CA":          {CAs{earlyLeaf, middle}, CAs{earlyRoot}, true},
		"expired":              {CAs{i.issue("leaf", "middle", -9, -1), middle}, CAs{earlyRoot}, false},
		"leaf, and unknown CA": {CAs{earlyLeaf, middle}, CAs{i.issue("other", "other", -9, 9)}, false},
	} {
		if err := c.cas.Verify(pairOf(c.chain), x509.ExtKeyUsageServerAuth); err == nil || errors.Is(err, ErrNotValidYet) != c.want {
			t.Errorf("%s: %v; want an error, and ErrNotValidYet = %t", name, err, c.want)
		}
	}
}
