package http_test

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestKeysOverHTTP sends all kinds of requests to a follower, which forwards them to the leader.
func TestKeysOverHTTP(t *testing.T) {
	t.Parallel()
	_, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	url := others[0].HTTPURL()
	first := clustertest.Do(t, "PUT", url+"/v1/kv/app.color", "blue")
	tag := first.Head.Get("ETag")
	if first.Code != http.StatusOK || !regexp.MustCompile(`^{"revision":\d+}\n$`).MatchString(first.Body) || !strings.Contains(first.Body, strings.Trim(tag, `"`)) {
		t.Fatalf("put = %+v, want 200 with the revision in the body and the ETag", first)
	}
	for _, c := range []struct {
		method, path, body string
		headers            []string
		code               int
		want               string
	}{
		{"GET", "/v1/kv/app.color", "", nil, 200, `^blue$`},
		{"PUT", "/v1/kv/page", "of this node", []string{"Origin", url}, 200, `revision`},
		{"DELETE", "/v1/kv/page", "", []string{"Origin", url}, 200, `revision`},
		{"GET", "/v1/kv/app.color", "", []string{"If-None-Match", tag}, 304, `^$`},
		{"HEAD", "/v1/kv/app.color", "", nil, 200, `^$`},
		{"GET", "/v1/kv/none", "", nil, 404, `"code":"not_found","error":".*no key`},
		{"PUT", "/v1/kv/app.color", "red", []string{"If-Match", tag}, 200, `revision`},
		{"PUT", "/v1/kv/app.color", "x", []string{"Kv-Ttl", "30s"}, 400, `Kv-TTL applies only to requests over NATS; use \?ttl=30s`},
		{"PUT", "/v1/kv/app.color", "x", []string{"Content-Encoding", "gzip"}, 415, `the body has Content-Encoding: gzip`},
		{"PUT", "/v1/kv/app.color", "x", []string{"Content-Range", "bytes 0-0/2"}, 400, `replaced as a whole`},
		{"PUT", "/v1/kv/a%2F..%2Fb%20c%FF", "\x00\xff", nil, 200, `revision`},
		{"GET", "/v1/kv/a/../b%20c%FF", "", nil, 200, `^\x00.$`},
		{"PUT", "/v1/kv/short?ttl=1h", "lived", nil, 200, `revision`},
		{"PUT", "/v1/kv/short?ttl=soon", "", nil, 400, `ttl is \\"soon\\"; use a time to live above 0, such as 30s`},
		{"PUT", "/v1/kv/short?tl=1h", "", nil, 400, `unknown parameter \\"tl\\"; this endpoint accepts ttl`},
		{"POST", "/v1/batch", `[{"op":"put","key":"b.1","value":"1"},{"op":"put","key":"b.2","value":"2"}]`, nil, 200, `revision`},
		{"POST", "/v1/batch", `[{"op":"put"}]`, nil, 400, `bad_request`},
		{"POST", "/v1/batch", `[{"op":"put","key":"b.1","value":"","iff_rev":1}]`, nil, 400, `iff_rev`},
		{"POST", "/v1/batch", `[{"op":"put","key":"b.1","value":"","if_rev":1}]`, nil, 409, `conflict`},
		{"GET", "/v1/kv?match=b.>", "", nil, 200, `^{"key":"b.1","value":"1","revision":\d+,"time":"[^"]+"}\n{"key":"b.2".*}\n$`},
		{"GET", "/v1/kv?match=a/>", "", nil, 400, `bad pattern`},
		{"GET", "/v1/kv", "", nil, 200, `(?s)^{"key":"a/.%2E/b%20c%FF","base64":"AP8=".*"key":"app.color","value":"red".*"key":"short",.*"ttl":"(59m|1h0m0s)`},
		{"DELETE", "/v1/kv/b.1", "", []string{"If-Match", `"1"`}, 412, `conflict`},
		{"DELETE", "/v1/kv/b.1", "", nil, 200, `revision`},
		{"DELETE", "/v1/kv/b.1", "", nil, 404, `not_found`},
		{"PUT", "/v1/kv/", "", nil, 400, `key`},
		{"PUT", "/v1/kv/" + strings.Repeat("k", 2000), "", nil, 413, `too_large`},
		{"PUT", "/v1/kv/long", strings.Repeat("v", 2<<20), nil, 413, `too_large`},
		{"PUT", "/v1/kv/longer", strings.Repeat("v", 8<<20), nil, 413, `the body is larger than`},
	} {
		got := clustertest.Do(t, c.method, url+c.path, c.body, c.headers...)
		if got.Code != c.code || !regexp.MustCompile(c.want).MatchString(got.Body) {
			t.Errorf("%s %.40s %v: %d %.300q; want %d, %s", c.method, c.path, c.headers, got.Code, got.Body, c.code, c.want)
		}
		if got.Head.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s %.40s: X-Content-Type-Options is not nosniff", c.method, c.path)
		}
	}
	short := clustertest.Do(t, "GET", url+"/v1/kv/short", "")
	if ttl := short.Head.Get("Kv-Ttl"); !strings.HasPrefix(ttl, "59m") {
		t.Errorf("Kv-Ttl = %q, want just under an hour", ttl)
	}
	wait.Eventually(t, "the key is replicated to this node", func() bool { return clustertest.Do(t, "GET", url+"/v1/kv/short?stale", "").Body == "lived" })
}

// TestRetriedRequestOverHTTP: a request that is retried with the same ID takes effect once.
func TestRetriedRequestOverHTTP(t *testing.T) {
	t.Parallel()
	url := clustertest.StartReady(t, clustertest.SingleWithHTTP(t)).HTTPURL() + "/v1/kv/k"
	first := clustertest.Do(t, "PUT", url, "v", "Idempotency-Key", "one", "If-None-Match", "*")
	again := clustertest.Do(t, "PUT", url, "v", "Idempotency-Key", "one", "If-None-Match", "*")
	if first.Code != http.StatusOK || again.Body != first.Body {
		t.Errorf("the responses are %d %s and %d %s, want the same 200 twice", first.Code, first.Body, again.Code, again.Body)
	}
}

// TestPutOverHTTPSurvivesFailover: a put sent to a follower succeeds although the leader fails,
// because the next leader serves it.
func TestPutOverHTTPSurvivesFailover(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	url := others[0].HTTPURL() + "/v1/kv/k"
	stopped := make(chan struct{})
	go func() { defer close(stopped); leader.Close() }()
	for n := 0; ; n++ {
		if got := clustertest.Do(t, "PUT", url, fmt.Sprint(n)); got.Code != http.StatusOK {
			t.Fatalf("put %d: %+v", n, got)
		}
		select {
		case <-stopped:
			if got := clustertest.Do(t, "GET", url, ""); got.Body != fmt.Sprint(n) {
				t.Errorf("the value is %+v, want %d", got, n)
			}
			return
		default:
		}
	}
}

// TestFollowerServesCurrentLists: a follower serves lists and the tree itself, and they include
// every acknowledged write.
func TestFollowerServesCurrentLists(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	for i := range 40 {
		value := fmt.Sprintf("value-%d.", i)
		if got := clustertest.Do(t, "PUT", leader.HTTPURL()+"/v1/kv/k?ttl=1h", value); got.Code != http.StatusOK {
			t.Fatalf("put %d: %+v", i, got)
		}
		path := []string{"/v1/kv", "/v1/tree"}[i%2]
		got := clustertest.Do(t, "GET", others[0].HTTPURL()+path, "")
		if !strings.Contains(got.Body, value) || path == "/v1/kv" && !regexp.MustCompile(`"ttl":"(59m|1h0m0s)`).MatchString(got.Body) {
			t.Errorf("after the put of %s, %s returns %d %s; want the new value and its TTL", value, path, got.Code, got.Body)
		}
	}
}
