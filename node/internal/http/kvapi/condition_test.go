package kvapi

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// oneKey is a fake with one key. It keeps the outcome of each request by its ID, as a node does.
type oneKey struct {
	fake
	revision uint64
	before   func() // called before the next write is applied
	lose     bool   // lose the response of the next write that takes effect
	known    map[string]outcome
}

type outcome struct {
	at       uint64 // revision that the write required
	revision uint64
	err      error
}

var (
	conflict = &protocol.Error{Code: protocol.CodeConflict}
	unknown  = &protocol.Error{Code: protocol.CodeUnknown}
)

func (k *oneKey) Get(string) (protocol.Entry, error) {
	if k.revision == 0 {
		return protocol.Entry{}, &protocol.Error{Code: protocol.CodeNotFound}
	}
	return protocol.Entry{Revision: k.revision}, nil
}

func (k *oneKey) Apply(_ context.Context, w service.Write) (uint64, error) {
	o, id := w.Operation, w.RequestID
	if before := k.before; before != nil {
		k.before = nil
		before()
	}
	if was, ok := k.known[id]; ok {
		if was.at != *o.IfRevision {
			return 0, ErrReused
		}
		return was.revision, was.err
	}
	result := outcome{at: *o.IfRevision, err: conflict}
	if k.revision == *o.IfRevision {
		k.revision++
		result = outcome{*o.IfRevision, k.revision, nil}
	}
	k.known[id] = result
	if k.lose && result.err == nil {
		k.lose = false
		return 0, unknown
	}
	return result.revision, result.err
}

// TestConditionBesideOthers: a condition that several revisions satisfy still holds when the write
// takes effect. A request takes effect once, even if its response was lost.
func TestConditionBesideOthers(t *testing.T) {
	exists := condition{match: &tags{any: true}}
	for _, c := range []struct {
		name      string
		condition condition
		lose      bool
		change    uint64 // revision that another write gives the key between the read and the write; 0: none
		revision  uint64 // expected in the response
		err       error
	}{
		{"alone", exists, false, 0, 6, nil},
		{"changed meanwhile", exists, false, 7, 8, nil},
		{"changed to what is rejected", condition{none: &tags{revisions: []uint64{7}}}, false, 7, 0, conflict},
		{"changed from what was wanted", condition{match: &tags{revisions: []uint64{4, 5}}}, false, 7, 0, conflict},
		{"its answer is lost", exists, true, 0, 6, nil},
		{"changed meanwhile, and its answer is lost", exists, true, 7, 8, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			store := &oneKey{fake: &changes{}, revision: 5, lose: c.lose, known: make(map[string]outcome)}
			if c.change != 0 {
				store.before = func() { store.revision = c.change }
			}
			request := service.Write{Operation: protocol.Operation{Key: "k"}, RequestID: "id"}
			write := (&Handler{node: serving{store}}).writeIf(request, c.condition)
			revision, err := write(t.Context())
			if c.lose {
				if !errors.Is(err, unknown) {
					t.Fatalf("the first attempt = %d, %v; want an unknown outcome", revision, err)
				}
				revision, err = write(t.Context())
			}
			if revision != c.revision || !errors.Is(err, c.err) {
				t.Errorf("got %d, %v; want %d, %v", revision, err, c.revision, c.err)
			}
			// The client or another node retries the request. That must not change the key again,
			// and a write that took effect must not be reported as rejected.
			now, want := store.revision, errEarlier
			if store.known["id"].at == never {
				want = conflict
			}
			if again, err := (&Handler{node: serving{store}}).writeIf(request, c.condition)(t.Context()); !errors.Is(err, want) || store.revision != now {
				t.Errorf("the retry = %d, %v; the key is at revision %d, want still %d", again, err, store.revision, now)
			}
		})
	}
}

// TestWeakIfMatchNamesTheCause checks that a request with a weak ETag in If-Match fails, changes
// nothing, and explains why. An ordinary conflict does not mention weak tags.
func TestWeakIfMatchNamesTheCause(t *testing.T) {
	for _, c := range []struct {
		method, match string
		status        int
		explained     bool
	}{
		{http.MethodPut, `W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodDelete, `W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodGet, `W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodPut, `"4", W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodPut, `"4"`, http.StatusPreconditionFailed, false},
		{http.MethodGet, `W/"4", "5"`, http.StatusOK, false},
	} {
		store := &oneKey{fake: &changes{}, revision: 5, known: make(map[string]outcome)}
		forward := func(*http.Request) (*http.Response, error) { return nil, ErrElsewhere }
		r := httptest.NewRequest(c.method, "/v1/kv/k", nil)
		r.Header.Set("If-Match", c.match)
		w := httptest.NewRecorder()
		New(serving{store}, service.NewPace(), forward, 1, context.Background(), slog.New(slog.DiscardHandler)).ServeHTTP(w, r)
		body := strings.ReplaceAll(w.Body.String(), `\"`, `"`)
		explained := strings.Contains(body, `weak ETag W/"5"`) && strings.Contains(body, `send If-Match: "5"`)
		if w.Code != c.status || explained != c.explained || store.revision != 5 {
			t.Errorf("%s with If-Match: %s returns %d %s, and the key is at revision %d", c.method, c.match, w.Code, body, store.revision)
		}
	}
}
