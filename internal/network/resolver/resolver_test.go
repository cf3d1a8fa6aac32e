package resolver

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

const host, old, moved = "n1.test", "10.0.0.1", "10.0.0.2"

var (
	errGone   = &net.DNSError{Err: "no such host", IsNotFound: true}
	errFailed = &net.DNSError{Err: "server misbehaving", IsTemporary: true}
)

// reply is how DNS responds to a query.
type reply struct {
	after     time.Duration
	ip        string
	err       error
	strictErr error // replaces err in a strict lookup
}

// start returns a Resolver that has resolved host to old, and a function that changes the reply to
// later queries.
func start(t *testing.T) (*Resolver, func(reply)) {
	r := New(slog.New(slog.DiscardHandler))
	t.Cleanup(r.Close)
	var current atomic.Pointer[reply]
	current.Store(&reply{ip: old})
	r.Query = func(ctx context.Context, _ string, strict bool) ([]string, error) {
		a := current.Load()
		select {
		case <-time.After(a.after):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if strict && a.strictErr != nil {
			return nil, a.strictErr
		}
		if a.err != nil {
			return nil, a.err
		}
		return []string{a.ip}, nil
	}
	r.Refresh(host + ":7000")
	synctest.Wait()
	return r, func(a reply) { current.Store(&a) }
}

// wantLookup checks the address of host, where "" means "no such host", and how long the lookup
// takes.
func wantLookup(t *testing.T, r *Resolver, want string, wantTook time.Duration) {
	t.Helper()
	began := time.Now()
	ips, err := r.LookupHost(t.Context(), host)
	if took := time.Since(began); strings.Join(ips, " ") != want || isNotFound(err) != (want == "") || took != wantTook {
		t.Errorf("LookupHost = %v, %v after %v; want %q after %v", ips, err, took, want, wantTook)
	}
}

// TestLastAddressOnlyWithoutAnswer: the last address is used while DNS fails, and never instead of
// an answer.
func TestLastAddressOnlyWithoutAnswer(t *testing.T) {
	for name, c := range map[string]struct {
		reply       reply
		first, next string
		took        time.Duration
	}{
		"silent":                   {reply{after: time.Hour}, old, old, fallbackDelay},
		"SERVFAIL":                 {reply{err: errFailed}, old, old, 0},
		"one search domain failed": {reply{err: errGone, strictErr: errFailed}, old, old, 0},
		"moved":                    {reply{ip: moved}, moved, moved, 0},
		"removed":                  {reply{err: errGone}, "", "", 0},
		"moved, and DNS is slow":   {reply{after: 3 * time.Second, ip: moved}, old, moved, fallbackDelay},
		"removed, and DNS is slow": {reply{after: 3 * time.Second, err: errGone}, old, "", fallbackDelay},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, set := start(t)
				set(c.reply)
				wantLookup(t, r, c.first, c.took)
				time.Sleep(time.Minute)
				set(reply{err: errFailed})
				if ips, _ := r.LookupHost(t.Context(), host); strings.Join(ips, " ") != c.next {
					t.Errorf("the next lookup returned %v; want %q", ips, c.next)
				}
			})
		})
	}
}

// TestSilenceDelaysOneDial: further dials do not wait for a lookup that is already late, or for its
// retry.
func TestSilenceDelaysOneDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, set := start(t)
		set(reply{after: time.Hour})
		wantLookup(t, r, old, fallbackDelay)
		wantLookup(t, r, old, 0)
		time.Sleep(retryAfter)
		wantLookup(t, r, old, 0)
	})
}

// TestSlowLookupIsOvertaken: a slow lookup neither delays a later one, nor overwrites its answer.
func TestSlowLookupIsOvertaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, set := start(t)
		set(reply{after: 10 * time.Second, ip: old})
		wantLookup(t, r, old, fallbackDelay)
		set(reply{ip: moved})
		time.Sleep(refreshAfter)
		r.Refresh(host + ":7000")
		time.Sleep(time.Minute)
		set(reply{err: errFailed})
		wantLookup(t, r, moved, 0)
	})
}

// TestPrefetchSparesDNS: a client repeats a lookup in the background only if the name has no
// address, and only once a minute.
func TestPrefetchSparesDNS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := ForClient()
		var queries atomic.Int32
		r.Query = func(context.Context, string, bool) ([]string, error) {
			if queries.Add(1) == 1 {
				return nil, errFailed
			}
			return []string{old}, nil
		}
		for minute, want := range []int32{1, 2, 2} {
			for range 60 {
				r.Prefetch(host + ":4222")
				r.Prefetch(old + ":4222")
				time.Sleep(time.Second)
			}
			if got := queries.Load(); got != want {
				t.Errorf("%d queries after %d minutes; want %d", got, minute+1, want)
			}
		}
	})
}

// TestCloseEndsLookups: a node's shutdown does not wait for DNS.
func TestCloseEndsLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, set := start(t)
		set(reply{after: time.Hour})
		time.AfterFunc(time.Second, r.Close)
		began := time.Now()
		for range 2 {
			if _, err := r.LookupHost(t.Context(), "n2.test"); err == nil || time.Since(began) != time.Second {
				t.Errorf("LookupHost = %v after %v; want an error at Close", err, time.Since(began))
			}
		}
	})
}

// TestDialTriesEveryAddress: a name may have addresses at which the node does not listen, as
// localhost often does.
func TestDialTriesEveryAddress(t *testing.T) {
	l, err := net.Listen("tcp", freeport.Address(t))
	if err != nil {
		t.Fatal(err)
	}
	ip, port, _ := net.SplitHostPort(l.Addr().String())
	for _, ips := range [][]string{{ip, "::1"}, {"::1", ip}, {"::1", ip, "::1"}} {
		conn, err := DialAny(wait.Bounded(t), ips, port, new(net.Dialer).DialContext)
		if err != nil {
			t.Fatalf("dial %v: %v", ips, err)
		}
		conn.Close()
	}
	l.Close()
	if conn, err := DialAny(wait.Bounded(t), []string{ip, "::1"}, port, new(net.Dialer).DialContext); conn != nil || !errors.Is(err, errno.ConnRefused) {
		t.Errorf("dial without a listener = %v, %v; want connection refused", conn, err)
	}
}

// TestSilentAddressIsOvertaken: an address that drops packets costs only its head start, and its
// dial is canceled.
func TestSilentAddressIsOvertaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		_, err := DialAny(t.Context(), []string{old, moved}, "4222", func(ctx context.Context, _, address string) (net.Conn, error) {
			if address == old+":4222" {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return new(net.TCPConn), nil
		})
		if took := time.Since(began); err != nil || took != stagger {
			t.Errorf("DialAny = %v after %v; want a connection after %v", err, took, stagger)
		}
	})
}

// TestFirstLookupOutwaitsADeadServer: if the first DNS server is dead, the system's resolver waits
// for it once per search domain.
func TestFirstLookupOutwaitsADeadServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, set := start(t)
		set(reply{after: 40 * time.Second, ip: moved})
		if ips, err := r.LookupHost(t.Context(), "new."+host); err != nil || len(ips) != 1 {
			t.Errorf("LookupHost = %v, %v; want %s", ips, err, moved)
		}
	})
}
