package httpapi

import (
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/listen"
)

// TLS are PEM files. They are reloaded while the node runs.
type TLS struct {
	Cert string // certificate, followed by its intermediate certificates
	Key  string // private key of the certificate
	CA   string // CA whose client certificates replace a token; empty: none
}

func (f TLS) on() bool { return f != TLS{} }

func (f TLS) read() (*tls.Config, error) {
	cert, err := textfile.KeyPair(f.Cert, f.Key)
	if err != nil {
		return nil, fmt.Errorf("certificate %s and key %s: %w", f.Cert, f.Key, err)
	}
	config := &tls.Config{
		MinVersion:   tls.VersionTLS12,
		Certificates: []tls.Certificate{cert},
		NextProtos:   []string{"h2", "http/1.1"}, // with HTTP/1.1 a browser has six connections, and each watch takes one
	}
	if f.CA != "" {
		if config.ClientCAs, err = textfile.CertPool(f.CA); err != nil {
			return nil, fmt.Errorf("the CA: %w", err)
		}
		config.ClientAuth = tls.VerifyClientCertIfGiven
	}
	return config, nil
}

// reread is read for a running node, where a certificate that clients would reject must not replace
// the previous one.
func (f TLS) reread() (*tls.Config, error) {
	config, err := f.read()
	if err != nil {
		return nil, err
	}
	if err := textfile.CheckDates(config.Certificates[0]); err != nil {
		return nil, fmt.Errorf("%s: %w", f.Cert, err)
	}
	return config, nil
}

// Check returns an error if the files cannot be used. It succeeds if none is set.
func (f TLS) Check() error {
	if !f.on() {
		return nil
	}
	if f.Cert == "" || f.Key == "" {
		return errs.BadConfig("%s: Cert is %q and Key is %q; set both or neither", errs.Field("HTTPTLS"), f.Cert, f.Key)
	}
	if _, err := f.read(); err != nil {
		return errs.BadConfig("%s: %w", errs.Field("HTTPTLS"), err)
	}
	return nil
}

// CertificateExpiry returns when the certificate in use expires, or zero if there is none. s may be
// nil.
func (s *Server) CertificateExpiry() time.Time {
	if s == nil || s.tls == nil {
		return time.Time{}
	}
	return certs.CAs(nil).Expiry(s.tls.Get().Certificates...)
}

// RejectsCertificate reports whether the TLS files have changed, and cannot be used. It may read
// them. s may be nil.
func (s *Server) RejectsCertificate() bool { return s != nil && s.tls.Rejected() }

// withTLS wraps l in TLS. On error it returns l, for the caller to close.
func (s *Server) withTLS(l net.Listener) (net.Listener, error) {
	first, err := s.options.TLS.read()
	if err != nil {
		return l, errs.BadConfig("%s: %w", errs.Field("HTTPTLS"), err)
	}
	s.tls = reload.New("HTTP TLS files", first, s.options.TLS.reread, s.options.Logger)
	return tls.NewListener(l, &tls.Config{
		MinVersion: tls.VersionTLS12,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			listen.YieldBeforeHandshake()
			return s.tls.Get(), nil
		},
	}), nil
}
