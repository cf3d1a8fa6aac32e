package admin

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/certs"
)

var errOtherCertificate = errors.New("its certificate does not match --http-tls-cert")

// tlsConfig returns the TLS configuration for requests to the node, or nil for requests without
// TLS.
func (f httpFlags) tlsConfig() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if f.Certs != "" {
		own, err := certs.ReadNode(f.Certs)
		if err != nil {
			return nil, fmt.Errorf("--certs: %w", err)
		}
		config.Certificates = []tls.Certificate{own}
	}
	switch {
	case f.CA != "":
		var err error
		if config.RootCAs, err = textfile.CertPool(f.CA); err != nil {
			return nil, fmt.Errorf("--http-ca: %w", err)
		}
	case f.Cert != "":
		data, err := textfile.Certificates(f.Cert)
		if err != nil {
			return nil, fmt.Errorf("--http-tls-cert: %w", err)
		}
		own, _ := pem.Decode(data) // the node's own certificate comes first
		// On the node's host the certificate itself is available, so pin it instead of verifying
		// it. It often does not cover the loopback address, and no other server has its key.
		config.InsecureSkipVerify = true
		config.VerifyConnection = func(s tls.ConnectionState) error {
			if !bytes.Equal(s.PeerCertificates[0].Raw, own.Bytes) {
				return errOtherCertificate
			}
			return nil
		}
	case f.Certs != "":
		_, _, ca := certs.Files(f.Certs)
		var err error
		if config.RootCAs, err = textfile.CertPool(ca); err != nil {
			return nil, fmt.Errorf("--certs: %w", err)
		}
		config.ServerName = certs.NodeName
	default:
		return nil, nil
	}
	return config, nil
}
