package natserr

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// ErrCertificateDates describes an error for which [HasWrongDates] is true. Unlike the text of that
// error, which includes the current time, this one stays the same, so it can be logged once.
var ErrCertificateDates = errors.New("the server's certificate has expired or is not valid yet; renew it, or check this host's clock")

// HasWrongDates reports whether an attempt to connect with these options has failed only because a
// certificate in the server's chain has expired or is not valid yet. A renewal or NTP fixes that
// without a change to the client.
//
// The error itself does not tell: crypto/x509 checks the dates before the name and the CA, and
// reports an expired CA as an unknown one. The chain is therefore verified again, for the times at
// which its certificates start and end.
func HasWrongDates(err error, o *nats.Options) bool {
	failed, ok := errors.AsType[*tls.CertificateVerificationError](err)
	if !ok || len(failed.UnverifiedCertificates) == 0 || errors.As(err, new(x509.HostnameError)) {
		return false
	}
	chain := failed.UnverifiedCertificates
	if !slices.ContainsFunc(serverNames(o), func(name string) bool { return chain[0].VerifyHostname(name) == nil }) {
		return false
	}
	check := x509.VerifyOptions{Intermediates: x509.NewCertPool()}
	if o.RootCAsCB != nil {
		if check.Roots, err = o.RootCAsCB(); err != nil {
			return false
		}
	} else if o.TLSConfig != nil {
		check.Roots = o.TLSConfig.RootCAs
	}
	var times []time.Time
	for _, c := range chain {
		check.Intermediates.AddCert(c)
		times = append(times, c.NotBefore, c.NotAfter)
	}
	return slices.ContainsFunc(times, func(at time.Time) bool {
		check.CurrentTime = at
		_, err := chain[0].Verify(check)
		return err == nil
	})
}

// serverNames returns the names for which a server's certificate may be valid. An error does not
// identify its server.
func serverNames(o *nats.Options) (names []string) {
	if o.TLSConfig != nil && o.TLSConfig.ServerName != "" {
		return []string{o.TLSConfig.ServerName}
	}
	for _, server := range append([]string{o.Url}, o.Servers...) {
		if !strings.Contains(server, "://") {
			server = "nats://" + server
		}
		if u, err := url.Parse(server); err == nil {
			names = append(names, u.Hostname())
		}
	}
	return names
}
