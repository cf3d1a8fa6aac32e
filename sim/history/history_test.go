package history

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

type events = []*fanout.Event

func put(key, value string, revision uint64, batch uint32) *fanout.Event {
	return &fanout.Event{Op: fanout.Put, Key: key, Value: []byte(value), Revision: revision, Batch: batch}
}

var (
	a1, a2, b2 = put("a", "first", 1, 0), put("a", "second", 2, 0), put("b", "second", 2, 1)
	deleteB3   = &fanout.Event{Op: fanout.Delete, Key: "b", Revision: 3}
)

func exampleLog(t *testing.T) *Log {
	l := NewLog()
	node := l.Stream(">", 0)
	for _, e := range (events{a1, a2, b2, deleteB3}) {
		if isNew, err := node.Record(e); !isNew || err != nil {
			t.Fatalf("recording %s returned %v, %v", describe(e), isNew, err)
		}
	}
	return l
}

func TestStreamNeedsEveryChangeOnce(t *testing.T) {
	for name, c := range map[string]struct {
		received events
		want     error
	}{
		"all":           {events{a1, a2, b2, deleteB3}, nil},
		"a gap":         {events{a2}, Complete},
		"half a batch":  {events{a1, a2, deleteB3}, Complete},
		"a duplicate":   {events{a1, a1}, Ordered},
		"another value": {events{put("a", "other", 1, 0)}, Durable},
	} {
		var err error
		node := exampleLog(t).Stream(">", 0)
		for _, e := range c.received {
			_, err = node.Record(e)
		}
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v; want %v", name, err, c.want)
		}
	}
}

func TestResumableStreamAcceptsKeyOrder(t *testing.T) {
	c, a, b, later := put("c", "", 1, 0), put("a", "", 1, 1), put("b", "", 1, 2), put("a", "", 2, 0)
	l := NewLog()
	for _, e := range (events{c, a, b, later}) {
		l.add(&Change{Event: e})
	}
	for name, c := range map[string]struct {
		stream   *Stream
		received events
		ok       bool
	}{
		"batch order":      {l.Resumable(">", 0), events{c, a, b, later}, true},
		"key order":        {l.Resumable(">", 0), events{a, b, c, later}, true},
		"another order":    {l.Resumable(">", 0), events{b, a, c, later}, false},
		"a duplicate":      {l.Resumable(">", 0), events{a, a, b, c, later}, false},
		"a gap":            {l.Resumable(">", 0), events{a, b, later}, false},
		"in a live stream": {l.Stream(">", 0), events{a, b, c, later}, false},
	} {
		var err error
		for _, e := range c.received {
			err = errors.Join(err, c.stream.Receive(e))
		}
		if err = errors.Join(err, c.stream.Through(2)); (err == nil) != c.ok {
			t.Errorf("%s: got error %v; want success: %t", name, err, c.ok)
		}
	}
}

func TestStreamReachesOnlyWholeRevisions(t *testing.T) {
	s := exampleLog(t).Stream(">", 1)
	if err := errors.Join(s.Through(1), s.Receive(a2)); err != nil {
		t.Fatal(err)
	}
	if err := s.Through(2); !errors.Is(err, Complete) {
		t.Errorf("half a batch: got %v; want %v", err, Complete)
	}
}

func TestStatesMustHaveExisted(t *testing.T) {
	for name, c := range map[string]struct {
		revision uint64
		entries  events
		want     error
	}{
		"an earlier state": {2, events{a2, b2}, nil},
		"half a batch":     {2, events{a2}, Mirrored},
		"an old value":     {3, events{a1}, Mirrored},
		"a deleted key":    {3, events{a2, b2}, Mirrored},
	} {
		if err := exampleLog(t).States(">", Mirrored).Show(c.revision, slices.Values(c.entries)); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v; want %v", name, err, c.want)
		}
	}
}

func TestCompactKeepsTheCurrentState(t *testing.T) {
	l := exampleLog(t)
	l.Compact(time.Now().Add(time.Hour))
	if len(l.changes) != 1 || l.changes[0].Event != a2 {
		t.Errorf("the log holds %v; want only %s", l.changes, describe(a2))
	}
	if err := l.States(">", Durable).Show(3, slices.Values(events{})); err == nil {
		t.Error("an empty store passed")
	}
}

func TestCopyMaySkipOverwrittenValues(t *testing.T) {
	keys := map[string]*fanout.Event{"a": a2, "b": b2}
	c := exampleLog(t).Copy(">", func(key string) *fanout.Event { return keys[key] })
	if missing := c.Missing(); missing == nil || missing.Event != deleteB3 {
		t.Errorf("the copy lacks %v; want %s", missing, describe(deleteB3))
	}
	if err := c.Receive(a1); !errors.Is(err, Ordered) {
		t.Errorf("an older value: got %v; want %v", err, Ordered)
	}
	delete(keys, "b")
	if missing := c.Missing(); missing != nil {
		t.Errorf("a current copy lacks %v", missing)
	}
}
