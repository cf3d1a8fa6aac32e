package protocol

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/chain"
)

// TestBundleSubjects checks which patterns have bundles, and on which subjects. Permissions for the
// subjects under "_watch" must not cover them.
func TestBundleSubjects(t *testing.T) {
	s := checked(t)
	for pattern, want := range map[string]string{
		">": "_watch_bundles.", "app.>": "_watch_bundles.app.", "app.a\u00a0b.>": "_watch_bundles.app.a%C2%A0b.",
		strings.Repeat("x.", chain.MaxTokens) + ">": "_watch_bundles." + strings.Repeat("x.", chain.MaxTokens),
		"app": "", "*.>": "", "app.*.>": "", "app.*": "", strings.Repeat("x.", chain.MaxTokens+1) + ">": "",
	} {
		published, ok1 := s.Bundle(pattern, "")
		subscribed, ok2 := s.Bundles(pattern)
		if ok1 != (want != "") || ok2 != ok1 || ok1 && (published != want+"all" || subscribed != want+"*") {
			t.Errorf("pattern %q: Bundle() = %q, %v and Bundles() = %q, %v; want the prefix %q (false if empty)", pattern, published, ok1, subscribed, ok2, want)
		}
	}
	if got, _ := (Subjects{Watch: "my.events"}).Bundle("app.>", Epoch("c")); got != "_my.events_bundles.app.06b9df6f" || BundleEpoch(got) != "06b9df6f" {
		t.Errorf("Bundle with a custom root = %q, want _my.events_bundles.app.06b9df6f", got)
	}
	if got := BundleEpoch("_watch_bundles.app.all"); got != "" {
		t.Errorf("the epoch in a subject that names no cluster is %q, want none", got)
	}
}

func decodeAll(data []byte) (events []*fanout.Event, err error) {
	for e, err := range DecodeBundle(&nats.Msg{Subject: "_watch_bundles.all", Data: data}) {
		if err != nil {
			return events, err
		}
		events = append(events, e)
	}
	return events, nil
}

func TestBundleRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.SliceOfN(anyEvent(), 0, 5).Draw(t, "events")
		var data []byte
		for _, e := range want {
			e.Time = time.Unix(0, rapid.Int64Min(1).Draw(t, "time")).In(e.Time.Location())
			data = AppendEvent(data, e)
		}
		got, err := decodeAll(data)
		if err != nil || len(got) != len(want) {
			t.Fatalf("a bundle of %d events decoded to %d, with error %v", len(want), len(got), err)
		}
		clear(data) // events must not share memory with the message
		for i, e := range got {
			wantSameEvent(t, e, want[i])
		}
		if cut := rapid.IntRange(0, len(data)).Draw(t, "cut"); cut < len(data) {
			decodeAll(data[:cut]) // must not panic
		}
	})
}

// TestBadBundle: the events before a malformed one are valid, and the error names the malformed
// one.
func TestBadBundle(t *testing.T) {
	good := fanout.Event{Op: fanout.Put, Key: "k", Value: []byte("v"), Revision: 7, PrevRevision: 6, Time: time.Unix(1, 0)}
	begin := AppendEvent(nil, &good)
	for want, spoil := range map[string]func(e *fanout.Event){
		"its operation is 101":                        func(e *fanout.Event) { e.Op = fanout.Lagged },
		"its operation is 0":                          func(e *fanout.Event) { e.Op = 0 },
		"its revision is 0, and the previous one 0":   func(e *fanout.Event) { e.Revision, e.PrevRevision = 0, 0 },
		"its revision is 7, and the previous one 7":   func(e *fanout.Event) { e.PrevRevision = 7 },
		"its position in a batch is 2 of 2":           func(e *fanout.Event) { e.Batch, e.BatchSize = 2, 2 },
		"its position in a batch is 0 of 1":           func(e *fanout.Event) { e.BatchSize = 1 },
		"it has no key":                               func(e *fanout.Event) { e.Key = "" },
		"its operation is delete, but it has a value": func(e *fanout.Event) { e.Op = fanout.Delete },
	} {
		bad := good
		spoil(&bad)
		events, err := decodeAll(AppendEvent(begin[:len(begin):len(begin)], &bad))
		if len(events) != 1 || err == nil || !strings.HasSuffix(err.Error(), `"_watch_bundles.all" is not a bundle: event 2: `+want) {
			t.Errorf("decoded %d events and then failed with %v, want 1 event and then %s", len(events), err, want)
		}
	}
	for end := 1; end < len(begin); end++ {
		if events, err := decodeAll(begin[:end]); len(events) > 0 || err == nil {
			t.Errorf("the first %d bytes of an event decoded to %d events, %v; want only an error", end, len(events), err)
		}
	}
}

func FuzzDecodeBundle(f *testing.F) {
	e := fanout.Event{Op: fanout.Put, Key: "k", Value: []byte("v"), Revision: 7, PrevRevision: 6, Time: time.Unix(1, 0)}
	f.Add(AppendEvent(AppendEvent(nil, &e), &e))
	f.Fuzz(func(t *testing.T, data []byte) {
		events, _ := decodeAll(data)
		var again []byte
		for _, e := range events {
			again = AppendEvent(again, e)
		}
		back, err := decodeAll(again)
		if err != nil || len(back) != len(events) {
			t.Fatalf("re-encoding %d events produced a bundle that decodes to %d, with error %v", len(events), len(back), err)
		}
		for i, e := range back {
			wantSameEvent(t, e, events[i])
		}
	})
}
