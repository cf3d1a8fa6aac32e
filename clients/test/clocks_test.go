//go:build clients

package clients_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/nodetest"
)

// wrongClocks is a driver whose clocks the test controls.
type wrongClocks struct {
	*driver
	jump string // see testdata/clocks.py
}

func launchWithClocks(t *testing.T, l language, rate float64) wrongClocks {
	d := wrongClocks{jump: filepath.Join(t.TempDir(), "jump")}
	d.advanceWallClock(t, 0)
	d.driver = &driver{start(t, []string{"CLOCK_JUMP=" + d.jump, fmt.Sprint("CLOCK_RATE=", rate)}, l.script("clocks"), "Client"), l}
	return d
}

func (d wrongClocks) advanceWallClock(t *testing.T, by time.Duration) {
	if err := os.WriteFile(d.jump, fmt.Append(nil, by.Seconds()), 0o600); err != nil {
		t.Error(err)
	}
}

// TestWritesAcrossASleep: the host sleeps for an hour, in which the cluster drops the earlier request
// IDs. The response to a put's first attempt is lost.
func TestWritesAcrossASleep(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		const before, sleep = 10 * time.Hour, time.Hour
		for _, c := range []struct {
			name    string
			earlier bool          // the sleep precedes the put, which must then succeed
			counted time.Duration // by the wall clock
			era     string        // after the sleep
		}{
			{"before the put", true, sleep, "a"},
			{"during the put and a failover", false, sleep, "b"},
			{"during the put, without a wall clock", false, 0, "a"},
		} {
			t.Run(c.name, func(t *testing.T) {
				d := launchWithClocks(t, l, 1)
				var lose sync.Once
				server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.Method == http.MethodGet {
						w.Header().Set(protocol.HeaderClock, protocol.Reading{Era: "a", Time: before}.String())
						respond(404, `{"code":"not_found","error":"no such key"}`)(w, r)
						return
					}
					w.Header().Set(protocol.HeaderClock, protocol.Reading{Era: c.era, Time: before + sleep}.String())
					lose.Do(func() {
						d.advanceWallClock(t, c.counted)
						if c.earlier {
							panic(http.ErrAbortHandler)
						}
					})
					switch window, _ := protocol.ParseWindow(r.Header.Values(protocol.HeaderWindow)); {
					case window.First.Time > before+sleep/2:
						fmt.Fprint(w, `{"revision":1}`)
					case !c.earlier && window.Until.Time < before+sleep: // this leaves it in doubt, and brings a reading
						respond(504, `{"code":"unknown_outcome","error":"the leader has changed"}`)(w, r)
					default:
						w.Header().Set(protocol.HeaderForgotten, "true")
						respond(428, `{"code":"late","error":"forgotten"}`)(w, r)
					}
				}))
				t.Cleanup(server.Close)
				d.do("connect", []string{server.URL}, options{})
				d.readClock()
				if c.earlier {
					d.advanceWallClock(t, c.counted)
					d.do("put", "k", "")
				} else {
					d.fails("UnknownOutcome", "put", "k", "")
				}
			})
		}
	})
}

// TestSlewedClockEndsAWriteInTime: the client's clock is as much ahead of the leader's as chrony can
// make it, by slewing one up and the other down.
func TestSlewedClockEndsAWriteInTime(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		proxy := newDelayer(t, n)
		d := launchWithClocks(t, l, 13.0/11)
		d.do("connect", []string{proxy.url}, options{"timeout": 5})
		d.readClock()
		d.fails("UnknownOutcome", "put", "k", delayedValue)
		put(t, n, "k", "later")
		wait.Receive(t, "the attempt", proxy.held)()
		expectValue(t, n, "k", "later")
	})
}
