package kvapi

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const acceptTimes = "Accept: */*; times=true"

// timeOf returns the time in an event from readEvents.
func timeOf(t *testing.T, event string) time.Duration {
	t.Helper()
	_, text, _ := strings.Cut(event, timeComment)
	seconds, err := strconv.ParseFloat(text, 64)
	if err != nil {
		t.Fatalf("the event %q does not end with a time", event)
	}
	return time.Duration(seconds * float64(time.Second))
}

// aloneAndInFeed runs a test for a lone stream, and for one that joins a relay.
func aloneAndInFeed(t *testing.T, test func(*testing.T, *changes, *pipes)) {
	for name, least := range map[string]int{"alone": minFeed, "in a feed": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, h, l := serve(t, 1)
				h.streams.feeds.least = least
				test(t, store, l)
			})
		})
	}
}

// TestTimesCostNoEvent: the times of an idle stream are part of its keepalives, and a busy one has
// at most one per second.
func TestTimesCostNoEvent(t *testing.T) {
	aloneAndInFeed(t, func(t *testing.T, store *changes, l *pipes) {
		began := time.Now()
		conn, r := l.watch(t, "match=a", acceptTimes)
		conn.SetReadDeadline(time.Now().Add(time.Hour))
		if got, want := readEvents(t, r, "id: "), []string{":caught-up: no id: 1-5f0c2a91 :caught-up: 0.000"}; !slices.Equal(got, want) {
			t.Fatalf("the stream starts with %q, want %q", got, want)
		}
		for range 3 {
			last := time.Now()
			event := readEvents(t, r, "")[0]
			if got, want := timeOf(t, event), time.Since(began); (got - want).Abs() > time.Millisecond {
				t.Errorf("the time is %v, want %v", got, want)
			}
			if silence := time.Since(last); silence <= keepAlive-keepAliveTick || silence > keepAlive {
				t.Errorf("%q followed a silence of %v, want only keepalives", event, silence)
			}
		}
		times := 0
		for range 30 {
			time.Sleep(timeInterval / 10)
			store.put("a", "")
			event := readEvents(t, r, "")[0]
			if !strings.HasPrefix(event, "data: ") {
				t.Fatalf("a busy stream sent %q, want a change", event)
			}
			times += strings.Count(event, timeComment)
		}
		if times != 3 {
			t.Errorf("a busy stream has %d times in 3 s, want 3", times)
		}
	})
}

// TestTimeFollowsTheBacklog: a stream has no time while changes are waiting in the node, and one as
// soon as they are sent.
func TestTimeFollowsTheBacklog(t *testing.T) {
	aloneAndInFeed(t, func(t *testing.T, store *changes, l *pipes) {
		const changes = 10
		began := time.Now()
		conn, r := l.watch(t, "match=a", acceptTimes)
		conn.SetReadDeadline(time.Now().Add(time.Hour))
		readEvents(t, r, "id: ")
		for range changes {
			store.put("a", strings.Repeat("x", sendBytes))
		}
		for i := range changes {
			time.Sleep(2 * time.Second)
			if event := readEvents(t, r, "")[0]; !strings.HasPrefix(event, "data: ") || i < changes-1 && strings.Contains(event, timeComment) {
				t.Fatalf("event %d of the backlog is %.20q…%q, want a change without a time", i, event, event[max(0, len(event)-40):])
			} else if strings.Contains(event, timeComment) {
				return
			}
		}
		drained := time.Since(began)
		if got := timeOf(t, readEvents(t, r, "")[0]); got > drained {
			t.Errorf("the first time after the backlog is %v, want at most %v", got, drained)
		}
	})
}
