package http_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestWindowsOverHTTP: the leader and a follower hand out the clock, and apply a write only within
// its window.
func TestWindowsOverHTTP(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	for _, n := range []*node.Node{leader, others[0]} {
		do := func(want int, method, path, body string, headers ...string) (protocol.Reading, clustertest.Response) {
			t.Helper()
			got := clustertest.Do(t, method, n.HTTPURL()+path, body, headers...)
			now, ok := protocol.ParseReading(got.Head.Get(protocol.HeaderClock))
			if got.Code != want || !ok {
				t.Fatalf("%s %s %q at %s = %+v; want %d and a reading", method, path, headers, n.ID(), got, want)
			}
			return now, got
		}
		do(http.StatusNotFound, "GET", "/v1/kv/missing", "")
		for _, w := range []struct{ method, path, body, condition string }{
			{"PUT", "/v1/kv/k", "v", ""},
			{"PUT", "/v1/kv/k", "v", "*"},
			{"DELETE", "/v1/kv/k", "", ""},
			{"POST", "/v1/batch", `[{"op":"put","key":"k","value":"v"}]`, ""},
		} {
			write := func(want int, window protocol.Window) clustertest.Response {
				t.Helper()
				headers := []string{protocol.HeaderWindow, window.String()}
				if w.condition != "" {
					headers = append(headers, "If-Match", w.condition)
				}
				_, got := do(want, w.method, w.path, w.body, headers...)
				return got
			}
			revision := clustertest.Put(t, leader, "k", "before")
			now, _ := do(http.StatusNoContent, "GET", "/v1/clock", "")
			later := protocol.Reading{Era: now.Era, Time: now.Time + time.Hour}
			for _, window := range []protocol.Window{{Ask: true}, {Until: now, First: now}} {
				if got := write(428, window); !strings.Contains(got.Body, `"late"`) || got.Head.Get(protocol.HeaderForgotten) != "" {
					t.Errorf("%s with the window %v = %+v; want late, and not forgotten", w.method, window, got)
				}
			}
			if got := write(428, protocol.Window{Until: later, First: protocol.Reading{Era: "another"}}); got.Head.Get(protocol.HeaderForgotten) != "true" {
				t.Errorf("%s that began in another epoch = %+v; want forgotten", w.method, got)
			}
			if got := clustertest.Do(t, w.method, n.HTTPURL()+w.path, w.body, protocol.HeaderWindow, "soon"); got.Code != http.StatusBadRequest {
				t.Errorf("%s with a malformed window = %+v; want 400", w.method, got)
			}
			clustertest.WantValue(t, leader, "k", "before", revision)
			write(http.StatusOK, protocol.Window{Until: later, First: now})
		}
	}
}

func TestBatchRejectsHeadersOfASingleKey(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	revision := clustertest.Put(t, n, "k", "before")
	const batch = `[{"op":"put","key":"k","value":"changed"}]`
	for _, header := range [][]string{
		{"If-Match", `"1"`}, {"If-Match", ""}, {"If-None-Match", "*"},
		{"Kv-If-Rev", "1"}, {"Kv-TTL", "1s"}, {"Kv-Keep-TTL", "true"}, {"Kv-Purge", "true"},
	} {
		if got := clustertest.Do(t, "POST", n.HTTPURL()+"/v1/batch", batch, header...); got.Code != http.StatusBadRequest || !strings.Contains(got.Body, "set the field") {
			t.Errorf("a batch with %q = %+v; want 400 and the field to use", header, got)
		}
	}
	for _, query := range []string{"ttl=1s", "keep_ttl"} {
		if got := clustertest.Do(t, "POST", n.HTTPURL()+"/v1/batch?"+query, batch); got.Code != http.StatusBadRequest {
			t.Errorf("a batch with ?%s = %+v; want 400", query, got)
		}
	}
	clustertest.WantValue(t, n, "k", "before", revision)
}

func TestKeepTTLAndUnchangedOverHTTP(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	revision := clustertest.Put(t, n, "app.a", "")
	batch := func(fields string, args ...any) string {
		return `[{"op":"put","key":"k","value":"v","keep_ttl":true},{` + fmt.Sprintf(fields, args...) + `}]`
	}
	for _, c := range []struct {
		request, body string
		want          int
	}{
		{"PUT /v1/kv/k?ttl=1h", "", 200},
		{"PUT /v1/kv/k?keep_ttl", "", 200},
		{"PUT /v1/kv/expired?keep_ttl", "", 404},
		{"POST /v1/batch", batch(`"op":"put","key":"expired","value":"","keep_ttl":true`), 404},
		{"PUT /v1/kv/k?keep_ttl&ttl=1s", "", 400},
		{"DELETE /v1/kv/k?keep_ttl", "", 400},
		{"POST /v1/batch", batch(`"op":"unchanged","match":"app.>","since":%d`, revision), 200},
		{"POST /v1/batch", batch(`"op":"unchanged","match":">","since":%d`, revision), 200},
		{"POST /v1/batch", batch(`"op":"unchanged","match":"app.>","since":%d`, revision-1), 409},
		{"POST /v1/batch", batch(`"op":"unchanged","match":"app.>"`), 400},
		{"POST /v1/batch", batch(`"op":"unchanged","since":1`), 400},
		{"POST /v1/batch", batch(`"op":"unchanged","match":"app","since":1`), 400},
		{"POST /v1/batch", batch(`"op":"unchanged","match":"*.a.>","since":1`), 400},
		{"POST /v1/batch", batch(`"op":"unchanged","match":"app.>","since":1,"key":"app"`), 400},
		{"POST /v1/batch", batch(`"op":"unchanged","match":"app.>","since":1,"if_rev":1`), 400},
		{"POST /v1/batch", batch(`"op":"put","key":"j","value":"","since":1`), 400},
		{"POST /v1/batch", batch(`"op":"put","key":"j","value":"","keep_ttl":true,"ttl":"1s"`), 400},
		{"POST /v1/batch", batch(`"op":"delete","key":"app.a","keep_ttl":true`), 400},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		if got := clustertest.Do(t, method, n.HTTPURL()+path, c.body); got.Code != c.want {
			t.Errorf("%s %s = %+v; want %d", c.request, c.body, got, c.want)
		}
		if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv/k", ""); got.Head.Get("Kv-Ttl") == "" {
			t.Fatalf("after %s %s, the key has no TTL", c.request, c.body)
		}
	}
}
