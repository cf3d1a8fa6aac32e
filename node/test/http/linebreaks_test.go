package http_test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestJSONHasNoUnicodeLineBreaks: streams, lists and histories escape what some libraries split
// lines at, and a raw value stays as it is.
func TestJSONHasNoUnicodeLineBreaks(t *testing.T) {
	t.Parallel()
	const value, escaped = "Å\u0085\u2028\u2029\v\f\x1c\r", `"Å\u0085\u2028\u2029\u000b\f\u001c\r"`
	url := clustertest.StartReady(t, clustertest.SingleWithHTTP(t)).HTTPURL()
	live := clustertest.WatchHTTP(t, url+"/v1/watch?match=a", "")
	clustertest.Do(t, "PUT", url+"/v1/kv/a", value)
	initial := clustertest.WatchHTTP(t, url+"/v1/watch?match=a&initial", "")
	for name, stream := range map[string]*clustertest.EventStream{"change": live, "current value": initial} {
		e, err, ok := stream.Next()
		for ok && e.Data == "" { // an ID
			e, err, ok = stream.Next()
		}
		if !strings.Contains(e.Data, escaped) {
			t.Errorf("%s = %q (%v), want the value as %s", name, e.Data, err, escaped)
		}
	}
	for path, want := range map[string]string{"/v1/kv?match=a": escaped, "/v1/history/a": escaped, "/v1/history?match=a": `\u0085`, "/v1/kv/a": value} {
		if got := clustertest.Do(t, "GET", url+path, "").Body; !strings.Contains(got, want) {
			t.Errorf("%s = %q, want the value as %q", path, got, want)
		}
	}
}
