package fsm

import (
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"
)

// TestRetryIsAppliedOnce: a retry gets the first result and changes nothing, whatever has
// happened to its key since.
func TestRetryIsAppliedOnce(t *testing.T) {
	m := newMachine(t, 8)
	m.init()
	cases := map[string]Command{
		"put":              put("a", "1"),
		"put again":        put("a", "2"),
		"if":               put("b", "1").at(0),
		"no longer absent": put("b", "2").at(0),
		"delete":           del("a"),
		"not there":        del("a"),
		"batch":            batchOf(put("a", "1").at(0), del("b")),
		"ttl":              put("c", "1").ttl(time.Minute),
	}
	first := make(map[string]Result)
	for _, id := range []string{"put", "put again", "if", "no longer absent", "delete", "not there", "batch", "ttl"} {
		first[id] = m.do(cases[id].id(id).when(1))
	}
	for id, want := range map[string]error{"no longer absent": ErrConflict, "not there": ErrNotFound, "put again": nil} {
		if !errors.Is(first[id].Err, want) {
			t.Fatalf("%s: the first attempt = %+v, want error %v", id, first[id], want)
		}
	}
	if first["put again"].PrevRevision == 0 {
		t.Fatal("the result lacks PrevRevision")
	}
	restored := newMachine(t, 8)
	if err := restore(restored.FSM, snapshotOf(t, m.FSM)); err != nil {
		t.Fatal(err)
	}
	restored.last = m.last
	for _, m := range []*machine{m, restored} {
		m.do(put("a", "other"))
		m.do(put("b", "other"))
		m.do(del("c"))
		events := len(m.events())
		for id, want := range first {
			if got := m.do(cases[id].id(id).when(2)); !reflect.DeepEqual(got, want) {
				t.Errorf("%s: the retry returned %+v, want the first result, %+v", id, got, want)
			}
		}
		if n := len(m.events()); n != events {
			t.Errorf("the retries published %d events, want none", n-events)
		}
	}
}

// TestRequestReused: a request ID cannot be used for another request.
func TestRequestReused(t *testing.T) {
	m := newMachine(t, 8)
	m.init()
	m.do(put("a", "1").id("x").when(1))
	for _, c := range []Command{put("a", "2"), put("b", "1"), put("a", "1").at(2), put("a", "1").ttl(1), del("a"), batchOf(put("a", "1"))} {
		r := m.do(c.id("x").when(1))
		if !errors.Is(r.Err, ErrRequestReused) || r.Revision != m.last {
			t.Errorf("command %+v with a reused ID = %+v, want ErrRequestReused at revision %d", c, r, m.last)
		}
	}
	if a, err := m.Get("a"); err != nil || a.Revision != 2 || m.Len() != 1 {
		t.Errorf("Get(a) = %+v, %v; want the only key, still at revision 2", a, err)
	}
}

// TestRequestIsForgotten: a result is forgotten exactly when there are too many later ones, or when
// its lifetime has passed. Then the request counts as new.
func TestRequestIsForgotten(t *testing.T) {
	const keep = 4
	for _, c := range []struct {
		later int
		after time.Duration
		again bool
	}{{keep - 1, 0, false}, {keep, 0, true}, {0, RequestLifetime - 1, false}, {0, RequestLifetime, true}} {
		m := newMachine(t, keep)
		m.init()
		first := m.do(put("a", "").id("x").when(7))
		for i := range c.later {
			m.do(put("b", "").id(fmt.Sprint(i)).when(7))
		}
		r := m.do(put("a", "").id("x").when(7 + c.after))
		if (r.Revision != first.Revision) != c.again {
			t.Errorf("after %d other requests and %v, the retry returned %+v and the first attempt %+v; want it applied again: %v", c.later, c.after, r, first, c.again)
		}
		if n := len(m.store.requests.byID); n > keep || n != len(m.store.requests.list) {
			t.Errorf("%d outcomes are listed and %d indexed, want the same number and at most %d", len(m.store.requests.list), n, keep)
		}
	}
}

// TestInvalidRequestsAreNotRemembered: results that do not depend on the state are not kept, and so
// do not displace others.
func TestInvalidRequestsAreNotRemembered(t *testing.T) {
	m := newMachine(t, 1)
	m.init()
	first := m.do(put("a", "").id("x").when(1))
	m.do(put("a", strings17).id("y").when(1))
	m.do(put("", "").id("z").when(1))
	if r := m.do(put("a", "").id("x").when(1)); r != first {
		t.Errorf("the retry returned %+v, want the first result, %+v", r, first)
	}
}
