package reload

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/kv/kverr"
)

// Creds returns the option with which a connection to NATS uses the credentials in a file, as
// nsc writes them. The file is read again for each connection.
func Creds(path string) natsgo.Option {
	return natsgo.UserJWT(
		func() (string, error) {
			text, err := textfile.Read(path)
			if err != nil {
				return "", err
			}
			return nkeys.ParseDecoratedJWT(text)
		},
		func(nonce []byte) ([]byte, error) { return sign(path, nonce) })
}

// CheckCreds returns an error if a file does not contain the credentials that [Creds] needs.
func CheckCreds(path string) error {
	text, err := textfile.Read(path)
	if err != nil {
		return err
	}
	if _, err = nkeys.ParseDecoratedJWT(text); err == nil {
		_, err = nkeys.ParseDecoratedUserNKey(text)
	}
	if err != nil {
		return fmt.Errorf("%s does not contain a user JWT and key, as nsc writes them", path)
	}
	return nil
}

// NKey returns the option with which a connection to NATS authenticates with the seed in a file.
// The file is read again for each connection. The option sets the connection's handlers
// ConnectedCB and ReconnectToServerCB, so the caller must not set them.
func NKey(path string) (natsgo.Option, error) {
	if _, err := publicKey(path); err != nil {
		return nil, err
	}
	return func(o *natsgo.Options) error {
		public, err := publicKey(path)
		if err != nil {
			return err
		}
		// For each connection the client library asks for a signature, but not for the public
		// key, so the public key in its options has to be replaced before it reconnects.
		var connected atomic.Pointer[natsgo.Conn]
		o.ConnectedCB = func(conn *natsgo.Conn) { connected.Store(conn) }
		// The client library calls this function before each attempt to reconnect, and holds the
		// connection's lock. If the function returns no server, the library chooses one.
		o.ReconnectToServerCB = func([]natsgo.Server, natsgo.ServerInfo) (*natsgo.Server, time.Duration) {
			if conn := connected.Load(); conn != nil {
				if public, err := publicKey(path); err == nil {
					conn.Opts.Nkey = public
				}
			}
			return nil, 0
		}
		return natsgo.Nkey(public, func(nonce []byte) ([]byte, error) { return sign(path, nonce) })(o)
	}, nil
}

// publicKey returns the public key for the seed in a file, which must be a user's seed.
func publicKey(path string) (string, error) {
	pair, err := keyPair(path)
	if err != nil {
		return "", err
	}
	defer pair.Wipe()
	public, err := pair.PublicKey()
	if err == nil && !nkeys.IsValidPublicUserKey(public) {
		err = errors.New("it is not a user key")
	}
	return public, err
}

func keyPair(path string) (nkeys.KeyPair, error) {
	text, err := textfile.Read(path)
	if err != nil {
		return nil, err
	}
	return nkeys.ParseDecoratedNKey(text)
}

func sign(path string, nonce []byte) ([]byte, error) {
	pair, err := keyPair(path)
	if err != nil {
		return nil, fmt.Errorf("the key in %s: %w", path, err)
	}
	defer pair.Wipe()
	return pair.Sign(nonce)
}

// TLS returns the option that secures a connection to NATS with the PEM files for a certificate,
// its key and a CA. The files are read again for each connection. Each path may be empty, but
// not all of them, and a certificate needs its key.
func TLS(cert, key, ca string) natsgo.Option {
	var (
		own     natsgo.TLSCertHandler
		trusted natsgo.RootCAsHandler
	)
	if cert != "" {
		own = func() (tls.Certificate, error) {
			pair, err := textfile.KeyPair(cert, key)
			return pair, tlsError(err)
		}
	}
	if ca != "" {
		trusted = func() (*x509.CertPool, error) {
			pool, err := textfile.CertPool(ca)
			return pool, tlsError(err)
		}
	}
	return natsgo.ClientTLSConfig(own, trusted)
}

// tlsError makes an error match [natsgo.ErrTLS]. It returns nil for nil.
func tlsError(err error) error {
	if err == nil {
		return nil
	}
	return kverr.New(err.Error(), errors.Join(natsgo.ErrTLS, err))
}
