package dial

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/network/resolver"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestOnlyAReconnectSkipsSlowDNS checks that a first connection waits for DNS, even after another
// server has greeted and then rejected the client.
func TestOnlyAReconnectSkipsSlowDNS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &Dialer{Names: resolver.ForClient()}
		defer d.Names.Close()
		d.Names.Query = func(ctx context.Context, _ string, _ bool) ([]string, error) {
			select {
			case <-time.After(20 * time.Second): // the first DNS server is down, and there are search domains
				return []string{"127.0.0.1"}, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		c, _ := movingPair(t)
		c.dialer = d
		c.received()
		if _, err := d.lookUp("a.test"); err != nil {
			t.Errorf("the first connection did not wait for DNS: %v", err)
		}
		c.SetDeadline(time.Time{})
		c.received()
		for host, known := range map[string]bool{"a.test": true, "b.test": false} {
			began := time.Now()
			if ips, err := d.lookUp(host); (err == nil) != known || time.Since(began) != resolver.ClientFallbackDelay {
				t.Errorf("a reconnect to %s got %v and %v after %v", host, ips, err, time.Since(began))
			}
		}
	})
}

// TestDialerUsesEveryAddress checks that clients spread over the addresses of a name, and skip
// those that refuse. It also checks that they keep the addresses if DNS has failed for the right
// search domain, which Go reports as "no such host".
func TestDialerUsesEveryAddress(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	d := Dialer{Names: resolver.ForClient()}
	defer d.Names.Close()
	answers := make(chan []string, 1)
	answers <- []string{"::1", "127.0.0.1"}
	d.Names.Query = func(_ context.Context, _ string, strict bool) ([]string, error) {
		select {
		case ips := <-answers:
			return ips, nil
		default:
			return nil, &net.DNSError{IsNotFound: !strict, IsTemporary: strict}
		}
	}
	for range 10 {
		c, err := d.Dial("tcp", "node.test:"+port)
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	l.Close()
	first := make(map[string]bool)
	for range 100 {
		c, err := d.Dial("tcp", "node.test:"+port)
		if failed, ok := errors.AsType[*net.OpError](err); ok { // that of the first address
			first[failed.Addr.String()] = true
		} else {
			c.Close() // another test has taken the port
		}
	}
	if len(first) != 2 {
		t.Errorf("clients start at %v, want both addresses", first)
	}
}

// TestClientLeavesMovedName checks that a client survives a failed first lookup, and that it leaves
// a remembered address when DNS recovers with another one.
func TestClientLeavesMovedName(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	d := Dialer{Names: resolver.ForClient()}
	defer d.Names.Close()
	var queries atomic.Int32
	var moved atomic.Bool
	d.Names.Query = func(context.Context, string, bool) ([]string, error) {
		if queries.Add(1) == 2 {
			return []string{"127.0.0.1"}, nil
		} else if moved.Load() {
			return []string{"127.0.0.2"}, nil
		}
		return nil, &net.DNSError{Err: "server misbehaving"}
	}
	var c net.Conn
	for range 2 {
		if c, err = d.Dial("tcp", "node.test:"+port); err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	moved.Store(true)
	wait.Eventually(t, "the connection is closed", func() bool { return c.SetReadDeadline(time.Time{}) != nil })
}
