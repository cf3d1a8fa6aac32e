package natserr_test

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// TestHasWrongDates checks that wrong dates do not hide an unknown CA or a wrong name.
func TestHasWrongDates(t *testing.T) {
	t.Parallel()
	type period struct{ from, until time.Time }
	hours := func(from, until time.Duration) period {
		return period{time.Now().Add(from * time.Hour), time.Now().Add(until * time.Hour)}
	}
	long, valid, expired, early := hours(-9, 9), hours(-2, 2), hours(-3, -1), hours(1, 3)
	for _, c := range []struct {
		name, host    string
		ca, leaf      period
		trusted, want bool
	}{
		{"expired", "127.0.0.1", long, expired, true, true},
		{"not valid yet", "127.0.0.1", long, early, true, true},
		{"expired CA", "127.0.0.1", expired, valid, true, true},
		{"unknown CA", "127.0.0.1", long, valid, false, false},
		{"wrong name", "other.test", long, valid, true, false},
		{"expired, and an unknown CA", "127.0.0.1", long, expired, false, false},
		{"expired, and a wrong name", "other.test", long, expired, true, false},
	} {
		key, err := certs.NewKey()
		if err != nil {
			t.Fatal(err)
		}
		authority := func(p period) *certs.Authority {
			a, err := certs.New("ca", key, p.from, p.until)
			if err != nil {
				t.Fatal(err)
			}
			return a
		}
		cert, err := authority(c.leaf).Issue("n", c.host) // a certificate gets the dates of its issuer
		if err != nil {
			t.Fatal(err)
		}
		s, stop := natstest.StartBroker(t, func(o *server.Options) {
			o.TLSConfig = &tls.Config{Certificates: []tls.Certificate{cert}}
		})
		roots := x509.NewCertPool()
		if c.trusted {
			roots.AddCert(authority(c.ca).Cert)
		}
		o := nats.Options{Servers: []string{s.Addr().String()}, Secure: true, TLSConfig: &tls.Config{RootCAs: roots}, Timeout: natstest.Timeout}
		_, err = o.Connect()
		if got := natserr.HasWrongDates(err, &o); !natserr.IsTLSRejection(err) || got != c.want {
			t.Errorf("%s: HasWrongDates(%v) = %v, want %v", c.name, err, got, c.want)
		}
		stop()
	}
}
