package dial

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestLastAddressesServeOnlyAnOutage checks that any answer of DNS wins, a late one for the next dial.
func TestLastAddressesServeOnlyAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const late = 5 * time.Second
		var n Names
		for _, step := range []struct {
			name    string
			delay   time.Duration
			answer  string
			err     error
			patient bool
			want    string
		}{
			{"silent, and never resolved", late, "", &net.DNSError{IsTimeout: true}, false, ""},
			{"slow, at the first connection", late, "192.0.2.1", nil, true, "192.0.2.1"},
			{"silent", late, "", &net.DNSError{IsTimeout: true}, false, "192.0.2.1"},
			{"SERVFAIL", 0, "", &net.DNSError{IsTemporary: true}, false, "192.0.2.1"},
			{"a new address", 0, "192.0.2.2", nil, false, "192.0.2.2"},
			{"a late new address", late, "192.0.2.3", nil, false, "192.0.2.2"},
			{"the next dial", late, "192.0.2.3", nil, false, "192.0.2.3"},
			{"no such host", 0, "", &net.DNSError{IsNotFound: true}, false, ""},
			{"silent after that", late, "", &net.DNSError{IsTimeout: true}, false, ""},
		} {
			n.LookupHost = func(context.Context, string) ([]string, error) {
				time.Sleep(step.delay)
				return strings.Fields(step.answer), step.err
			}
			began := time.Now()
			ips, err := n.resolve("node.test", step.patient)
			if got := strings.Join(ips, " "); got != step.want || (err == nil) != (got != "") {
				t.Errorf("%s: got %q and %v, want %q", step.name, got, err, step.want)
			}
			if took := time.Since(began); !step.patient && took > lookupPatience {
				t.Errorf("%s: waited for %v", step.name, took)
			}
			time.Sleep(2 * late)
		}
	})
}

// TestDialerUsesEveryAddress checks that clients spread over the addresses of a name, and skip those that refuse.
func TestDialerUsesEveryAddress(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	ips := []string{"::1", "127.0.0.2", "127.0.0.1"}
	d := Dialer{Names: Names{LookupHost: func(context.Context, string) ([]string, error) { return ips, nil }}}
	for range 10 {
		c, err := d.Dial("tcp", "node.test:"+port)
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	first := make(map[string]bool)
	for range 100 {
		order := slices.Clone(ips)
		shuffle(order)
		first[order[0]] = true
	}
	if len(first) != 2 || first["::1"] {
		t.Errorf("clients start at %v, want both IPv4 addresses", first)
	}
}
