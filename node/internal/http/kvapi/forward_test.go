package kvapi

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// follower is the fake of a node that is not the leader.
type follower struct{ fake }

func (follower) Store(context.Context, Consistency) (service.Store, error) { return nil, nil }

func (follower) MaxBody() int         { return 1 << 20 }
func (follower) Gone(time.Time) error { return nil }

func (follower) Apply(context.Context, service.Write) (uint64, error) {
	return 0, ErrElsewhere
}

func (follower) Get(string) (protocol.Entry, error) {
	return protocol.Entry{}, ErrElsewhere
}

func (follower) GetAtFollower(context.Context, string) (protocol.Entry, string, error) {
	return protocol.Entry{}, "", ErrElsewhere
}

func (follower) Outline(context.Context, Consistency) (fsm.Outline, error) {
	return fsm.Outline{}, ErrElsewhere
}

// through returns a client of a node that forwards its requests to a leader, or to nobody if that
// is nil.
func through(t *testing.T, leader http.Handler) *http.Client {
	t.Helper()
	clientOf := func(handler http.Handler) *http.Client {
		l := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
		server := &http.Server{Handler: handler}
		go server.Serve(l)
		transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
			client, conn := net.Pipe()
			l.conns <- conn
			return client, nil
		}}
		t.Cleanup(func() { transport.CloseIdleConnections(); server.Close() })
		return &http.Client{Transport: transport}
	}
	forward := func(*http.Request) (*http.Response, error) { return nil, ErrElsewhere }
	if leader != nil {
		peer := clientOf(leader)
		forward = func(r *http.Request) (*http.Response, error) {
			r.URL.Scheme, r.URL.Host, r.RequestURI = "http", "leader", ""
			return peer.Do(r)
		}
	}
	return clientOf(New(serving{follower{}}, service.NewPace(), forward, 1, t.Context(), slog.New(slog.DiscardHandler)))
}

func ask(t *testing.T, client *http.Client, method, path string) (status int, body string) {
	t.Helper()
	r, err := http.NewRequest(method, "http://node"+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Errorf("%s %s was interrupted after %d bytes: %v", method, path, len(data), err)
	}
	return resp.StatusCode, string(data)
}

// TestSlowResponseThroughFollower: the timeout covers only the start of a response. A large
// response arrives in full, however long it takes.
func TestSlowResponseThroughFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lines = 60
		client := through(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			for range lines {
				io.WriteString(w, "{}\n")
				http.NewResponseController(w).Flush()
				time.Sleep(time.Second)
			}
		}))
		if _, body := ask(t, client, "GET", "/v1/kv/k"); strings.Count(body, "\n") != lines {
			t.Errorf("%d of %d lines arrived", strings.Count(body, "\n"), lines)
		}
	})
}

// TestNoResponseThroughFollower: a write that the leader may have applied gets 504. Any other
// request that was not served gets 503.
func TestNoResponseThroughFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mute := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		for _, c := range []struct {
			name, method, path string
			leader             http.Handler
			status             int
		}{
			{"a write that was sent", "PUT", "/v1/kv/k", mute, http.StatusGatewayTimeout},
			{"a write without a leader", "PUT", "/v1/kv/k", nil, http.StatusServiceUnavailable},
			{"a read", "GET", "/v1/kv/k", mute, http.StatusServiceUnavailable},
		} {
			if status, body := ask(t, through(t, c.leader), c.method, c.path); status != c.status {
				t.Errorf("%s: %d %s; want %d", c.name, status, body, c.status)
			}
		}
	})
}

// TestForwardingIsOptIn: a route that is not marked as forwarded never reaches the leader, even if
// the store asks for it.
func TestForwardingIsOptIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := through(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the request was forwarded") }))
		if status, body := ask(t, client, "GET", TreePath); status != http.StatusInternalServerError {
			t.Errorf("response = %d %s, want 500", status, body)
		}
	})
}

// successor is a fake of a node that is elected after its first response, and cannot write yet.
type successor struct {
	follower
	elected bool
}

func (s *successor) Apply(context.Context, service.Write) (uint64, error) {
	if !s.elected {
		s.elected = true
		return 0, ErrElsewhere
	}
	return 0, &protocol.Error{Code: protocol.CodeUnavailable, Description: "not yet"}
}

// TestUnknownOutcomeStaysUnknown: a write that the old leader may have applied gets 504, even if
// later attempts were rejected.
func TestUnknownOutcomeStaysUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := func(r *http.Request) (*http.Response, error) {
			httptrace.ContextClientTrace(r.Context()).GotConn(httptrace.GotConnInfo{})
			return nil, io.ErrUnexpectedEOF
		}
		w := httptest.NewRecorder()
		New(serving{&successor{}}, service.NewPace(), lost, 1, t.Context(), slog.New(slog.DiscardHandler)).ServeHTTP(w, httptest.NewRequest("PUT", "/v1/kv/k", nil))
		if w.Code != http.StatusGatewayTimeout || !strings.Contains(w.Body.String(), "can still take effect later; a retry is safe only if") {
			t.Errorf("response = %d %s, want 504 with a warning of a late write", w.Code, w.Body)
		}
	})
}

// scripted is a fake whose writes end with the given errors in turn. The last one repeats.
type scripted struct {
	follower
	results []error
}

func (s *scripted) Apply(context.Context, service.Write) (uint64, error) {
	time.Sleep(time.Microsecond) // otherwise the last attempt would start exactly at the request's deadline
	err := s.results[0]
	if len(s.results) > 1 {
		s.results = s.results[1:]
	}
	return 1, err
}

// TestUnknownOutcomeAtTheLeader: once an attempt may have taken effect, no rejection of a later one
// hides that from the client. The follower still retries, and a write that was never proposed still
// gets 503.
func TestUnknownOutcomeAtTheLeader(t *testing.T) {
	unknown, busy := &protocol.Error{Code: protocol.CodeUnknown}, &protocol.Error{Code: protocol.CodeBusy}
	leader := func(results ...error) http.Handler {
		return New(serving{&scripted{results: results}}, service.NewPace(), nil, 1, t.Context(), slog.New(slog.DiscardHandler))
	}
	responds := func(statuses ...int) http.Handler { // 0 closes the connection
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			status := statuses[0]
			if len(statuses) > 1 {
				statuses = statuses[1:]
			}
			if status == 0 {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(status)
		})
	}
	for name, c := range map[string]struct {
		leader func() http.Handler
		want   int
	}{
		"deposed during the write":    {func() http.Handler { return leader(unknown, ErrElsewhere) }, 504},
		"deposed before the write":    {func() http.Handler { return leader(ErrElsewhere) }, 503},
		"elected again":               {func() http.Handler { return leader(unknown, ErrElsewhere, nil) }, 200},
		"busy at the retry":           {func() http.Handler { return leader(unknown, busy) }, 504},
		"busy":                        {func() http.Handler { return leader(busy) }, 429},
		"421 of unknown effect":       {func() http.Handler { return responds(421) }, 504},
		"next leader is unavailable":  {func() http.Handler { return responds(0, 503) }, 504},
		"next leader is busy":         {func() http.Handler { return responds(0, 429) }, 504},
		"leader fails at the retry":   {func() http.Handler { return responds(0, 500) }, 504},
		"504 then 500":                {func() http.Handler { return leader(unknown, &protocol.Error{Code: 500}) }, 504},
		"next leader knows the write": {func() http.Handler { return responds(0, 429, 412) }, 412},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if status, body := ask(t, through(t, c.leader()), "PUT", "/v1/kv/k"); status != c.want {
					t.Errorf("response = %d %s, want %d", status, body, c.want)
				}
			})
		})
	}
}

// TestUnknownOutcomeOfAResentWrite: net/http itself resends a request without a body if a reused
// connection breaks.
func TestUnknownOutcomeOfAResentWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deposed, requests := New(serving{follower{}}, service.NewPace(), nil, 1, t.Context(), slog.New(slog.DiscardHandler)), 0
		client := through(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if requests++; requests == 2 {
				panic(http.ErrAbortHandler)
			} else if requests > 2 {
				deposed.ServeHTTP(w, r)
			}
		}))
		ask(t, client, "GET", "/v1/kv/k")
		if status, body := ask(t, client, "DELETE", "/v1/kv/k"); status != http.StatusGatewayTimeout {
			t.Errorf("response = %d %s, want 504", status, body)
		}
	})
}

// TestEmptyValueThroughFollower: an empty value is forwarded with a length of 0. For a body of
// unknown length, the leader would reserve memory for the largest value, and reject it if many are
// in flight.
func TestEmptyValueThroughFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, method := range []string{"PUT", "DELETE"} {
			length := int64(-1)
			client := through(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { length = r.ContentLength }))
			ask(t, client, method, "/v1/kv/k")
			if length != 0 {
				t.Errorf("%s: content length = %d, want 0", method, length)
			}
		}
	})
}

// interrupted is a fake whose node loses the leader during each call. It codes its errors like a
// node.
type interrupted struct {
	follower
	lose func()
	gone error
}

func (s interrupted) wait(ctx context.Context, outcome error) error {
	s.lose()
	<-ctx.Done()
	body, status := errs.ToHTTP(errors.Join(outcome, context.Cause(ctx)))
	return &protocol.Error{Code: protocol.Code(status), Description: body.Text}
}

func (s interrupted) Gone(time.Time) error { return s.gone }

func (s interrupted) Store(ctx context.Context, need Consistency) (service.Store, error) {
	if need == Local {
		return nil, nil
	}
	return nil, s.wait(ctx, nil)
}

func (s interrupted) Apply(ctx context.Context, _ service.Write) (uint64, error) {
	return 0, s.wait(ctx, errs.ErrUnknownOutcome)
}

// TestLeaderIsLostDuringRequest: a read gets 503, which clients retry, and a write that had started
// gets 504.
func TestLeaderIsLostDuringRequest(t *testing.T) {
	unavailable := &protocol.Error{Code: protocol.CodeUnavailable, Description: "use another node"}
	for _, gone := range []error{nil, unavailable} {
		for want, r := range map[int]*http.Request{
			http.StatusServiceUnavailable: httptest.NewRequest("GET", "/v1/kv?match=k", nil),
			http.StatusGatewayTimeout:     httptest.NewRequest("PUT", "/v1/kv/k", nil),
		} {
			admission, end := context.WithCancelCause(t.Context())
			h := New(serving{interrupted{lose: func() { end(unavailable) }, gone: gone}}, service.NewPace(), nil, 1, t.Context(), slog.New(slog.DiscardHandler))
			h.Admission = func() context.Context { return admission }
			w := httptest.NewRecorder()
			if h.ServeHTTP(w, r); w.Code != want {
				t.Errorf("%s, with Gone = %v: %d %s; want %d", r.Method, gone, w.Code, w.Body, want)
			}
		}
	}
}

// TestClientDoesNotCloseTheLeadersConnection: urllib and many proxies send Connection: close with
// each request.
func TestClientDoesNotCloseTheLeadersConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		closes := true
		client := through(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { closes = r.Close }))
		client.Transport.(*http.Transport).DisableKeepAlives = true
		if ask(t, client, "PUT", "/v1/kv/k"); closes {
			t.Error("the follower asked the leader to close the connection")
		}
	})
}

// TestSenderOfAWrite: all connections of a user, or else of a host, share their turns. Only another
// node may say who has sent a write.
func TestSenderOfAWrite(t *testing.T) {
	forClients := &Handler{forward: func(*http.Request) (*http.Response, error) { return nil, errors.ErrUnsupported }}
	forNodes := &Handler{}
	for _, c := range []struct {
		handler                    *Handler
		user, address, claim, want string
	}{
		{forClients, "shop", "192.0.2.1:1000", "", "user shop"},
		{forClients, "shop", "192.0.2.2:2000", "user bank", "user shop"},
		{forClients, "", "192.0.2.1:1000", "", "host 192.0.2.1"},
		{forClients, "", "192.0.2.1:2000", "user bank", "host 192.0.2.1"},
		{forNodes, "", "192.0.2.3:1000", "user shop", "user shop"},
		{forNodes, "", "192.0.2.3:1000", "", "host 192.0.2.3"},
	} {
		r := httptest.NewRequestWithContext(rights.With(t.Context(), &rights.User{Name: c.user}), http.MethodPut, "/v1/kv/k", nil)
		r.RemoteAddr = c.address
		r.Header.Set(senderHeader, c.claim)
		if got := c.handler.senderOf(r); got != c.want {
			t.Errorf("user %q at %s, with the claim %q, is the sender %q; want %q", c.user, c.address, c.claim, got, c.want)
		}
	}
}
