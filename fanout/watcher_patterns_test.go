package fanout

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
)

// TestSeveralPatternsShareOneOrder: a watcher receives the changes of all its patterns and single
// keys once and in order, live or from history, and leaves nothing in the registry.
func TestSeveralPatternsShareOneOrder(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		more := WithPatterns("b.*", "c%C2%A0d")
		live, ofKey := h.watch(t, "a.>", more), h.watchKey(t, "x y", more)
		h.put("b.1", "a.1", "other", "c\u00a0d", "x y", "b.1.2", "a.2", "b.1")
		resumed := h.watch(t, "a.>", more, FromRevision(2))
		conflated := h.watch(t, "a.>", more, FromRevision(1), WithPolicy(Conflate))
		wantDrain(t, live, 1, 2, 4, 7, 8)
		wantDrain(t, ofKey, 1, 4, 5, 8)
		wantDrain(t, resumed, 2, 4, 7, 8)
		wantDrain(t, conflated, 2, 4, 7, 8)
		h.put("b.2")
		for _, w := range []*Watcher{live, ofKey, resumed, conflated} {
			wantDrain(t, w, 9)
			w.Stop()
		}
		h.wantLen(t, 0)
	})
}

// TestBatchAcrossPatternsIsAtomic: a buffer with room for only one pattern's part of a batch loses
// all of it.
func TestBatchAcrossPatternsIsAtomic(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		small := h.watch(t, "a", WithPatterns("b.>"), WithBuffer(2))
		large := h.watch(t, "a", WithPatterns("b.>"), WithBuffer(3))
		h.putBatch("b.1", "other", "a", "b.2")
		synctest.Wait()
		if got := drain(small); len(got) != 1 || got[0].Op != Lagged {
			t.Errorf("a small buffer received %v, want only Lagged", got)
		}
		var keys []string
		for _, e := range drain(large) {
			keys = append(keys, e.Key)
		}
		if want := []string{"b.1", "a", "b.2"}; !slices.Equal(keys, want) {
			t.Errorf("received %q, want %q", keys, want)
		}
	})
}

// TestInitialStateOfSeveralPatterns: one Progress event ends the state of all patterns.
func TestInitialStateOfSeveralPatterns(t *testing.T) {
	b, err := NewBus(BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	for _, key := range []string{"app.a", "apple", "applet", "shared.a", "zone"} {
		if _, err := b.Put(key, nil); err != nil {
			t.Fatal(err)
		}
	}
	w, err := b.Watch(t.Context(), "apple", WithPatterns("shared.>"), WithPatterns("app.*"), WithInitial())
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, e := range drain(w) {
		got = append(got, e.Op.String()+" "+e.Key)
	}
	if want := []string{"put app.a", "put apple", "put shared.a", "progress "}; !slices.Equal(got, want) || w.Start() != 5 {
		t.Errorf("received %q at revision %d, want %q at 5", got, w.Start(), want)
	}
}

func TestBadPatternsRegisterNothing(t *testing.T) {
	h := newHarness(t, 64, RegistryOptions{})
	for _, more := range []string{"a.b", ">", "b.", "b c d e f g h i j k l m n o p q"} {
		if _, err := h.registry.Watch(context.Background(), "a.>", WithPatterns(strings.Fields(more)...)); !errors.Is(err, ErrBadPattern) {
			t.Errorf("a.> with %s: %v, want ErrBadPattern", more, err)
		}
	}
	h.wantLen(t, 0)
}
