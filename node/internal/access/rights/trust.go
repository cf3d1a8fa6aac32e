package rights

import (
	"crypto/tls"
	"crypto/x509"
)

// Trusted reports whether a connection has a verified client certificate from one of cas. The CAs
// may have been replaced since the handshake.
func Trusted(state *tls.ConnectionState, cas *x509.CertPool) bool {
	if state == nil || cas == nil {
		return false
	}
	for _, chain := range state.VerifiedChains {
		options := x509.VerifyOptions{Roots: cas, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
		if _, err := chain[len(chain)-1].Verify(options); err == nil { // checks no signature if the CA is unchanged
			return true
		}
		options.Intermediates = x509.NewCertPool()
		for _, cert := range chain[1:] {
			options.Intermediates.AddCert(cert)
		}
		if _, err := chain[0].Verify(options); err == nil { // the CA was renewed with the same key
			return true
		}
	}
	return false
}
