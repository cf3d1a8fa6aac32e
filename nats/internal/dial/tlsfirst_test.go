package dial

import (
	"crypto/tls"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/network/natslink"
)

// connectedDialer returns a connection that exists already.
type connectedDialer struct{ conn net.Conn }

func (d connectedDialer) Dial(string, string) (net.Conn, error) { return d.conn, nil }

// TestTLSFirstSkipsAFrozenServer checks that a balancer's handshake does not pass for a sign of
// life from the server behind it.
func TestTLSFirstSkipsAFrozenServer(t *testing.T) {
	t.Parallel()
	ca, err := certs.OpenAuthority(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	cert, err := ca.Issue("balancer", "localhost")
	if err != nil {
		t.Fatal(err)
	}
	for greeting, want := range map[string]time.Duration{"": nats.DefaultTimeout, "INFO {}\r\n": natslink.MaxLoginTimeout} {
		synctest.Test(t, func(t *testing.T) {
			client, balancer := net.Pipe()
			defer client.Close()
			go func() {
				secure := tls.Server(balancer, &tls.Config{Certificates: []tls.Certificate{cert}})
				io.WriteString(secure, greeting)
				io.Copy(io.Discard, secure)
			}()
			o := nats.Options{
				CustomDialer: connectedDialer{&slowConn{Conn: client, dialer: new(Dialer)}},
				TLSConfig:    &tls.Config{InsecureSkipVerify: true}, // the fake clock predates the certificate
			}
			if err := TLSFirst()(&o); err != nil {
				t.Fatal(err)
			}
			c, err := o.CustomDialer.Dial("tcp", "localhost:4222")
			if err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			c.SetDeadline(began.Add(nats.DefaultTimeout)) // as nats.go does
			io.Copy(io.Discard, c)
			if got := time.Since(began); got != want {
				t.Errorf("timeout after the greeting %q = %v, want %v", greeting, got, want)
			}
		})
	}
}

func TestTLSNameOfDiscoveredServer(t *testing.T) {
	t.Parallel()
	servers := []string{"192.0.2.1:4222", "tls://u:p@a.example:4222", "b.example"}
	for address, want := range map[string]string{
		"192.0.2.1:4222": "192.0.2.1",
		"b.example:4222": "b.example",
		"192.0.2.9:4222": "a.example",
		"c.example:4222": "c.example",
	} {
		if got := tlsName(address, servers); got != want {
			t.Errorf("tlsName(%s) = %s, want %s", address, got, want)
		}
	}
}
