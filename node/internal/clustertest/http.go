package clustertest

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/tmaxmax/go-sse"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// Fetch sends a request without a body, and returns the response and its body.
func Fetch(t *testing.T, method, url string) (*http.Response, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(wait.Bounded(t), method, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatalf("%s %s: %v", method, url, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("%s %s: %v", method, url, err)
	}
	return resp, string(body)
}

// Response is an HTTP response whose body has been read.
type Response struct {
	Code int
	Head http.Header
	Body string
}

// Do sends a request on a new connection. headers are pairs of name and value.
func Do(t *testing.T, method, url, body string, headers ...string) Response {
	t.Helper()
	req, err := http.NewRequestWithContext(wait.Bounded(t), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		if headers[i] == "Host" {
			req.Host = headers[i+1]
		}
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return Response{resp.StatusCode, resp.Header, string(data)}
}

// EventStream is an HTTP watch.
type EventStream struct {
	t    *testing.T
	Next func() (sse.Event, error, bool)
	ID   string // ID of the last event
	Stop func()
}

// WatchHTTP starts an HTTP watch. It resumes after lastID unless that is empty.
func WatchHTTP(t *testing.T, url, lastID string) *EventStream {
	t.Helper()
	ctx, cancel := context.WithCancel(wait.Bounded(t))
	req, err := http.NewRequestWithContext(ctx, "GET", url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if lastID != "" {
		req.Header.Set("Last-Event-ID", lastID)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	if kind := resp.Header.Get("Content-Type"); resp.StatusCode != http.StatusOK || kind != "text/event-stream; charset=utf-8" {
		t.Fatalf("%s returned %d with content type %s, want 200 and an event stream", url, resp.StatusCode, kind)
	}
	t.Cleanup(func() { cancel(); resp.Body.Close() })
	events := make(chan sse.Event, 1024)
	go func() {
		defer close(events)
		for e, err := range sse.Read(resp.Body, &sse.ReadConfig{MaxEventSize: 16 << 20}) {
			if err != nil {
				return
			}
			events <- e
		}
	}()
	return &EventStream{t: t, Stop: cancel, Next: func() (sse.Event, error, bool) {
		select {
		case e, ok := <-events:
			return e, nil, ok
		case <-ctx.Done():
			return sse.Event{}, ctx.Err(), false
		}
	}}
}

// Wants checks the next events: the name of an event, or a change as "op key value".
func (s *EventStream) Wants(wants ...string) {
	s.t.Helper()
	for _, want := range wants {
		e, err, ok := s.Next()
		if !ok {
			s.t.Fatalf("the stream ended with %v; want %s", err, want)
		}
		// An ID without an event only updates the position.
		for s.ID = e.LastEventID; ok && e.Type == "" && e.Data == ""; s.ID = e.LastEventID {
			if e, err, ok = s.Next(); !ok {
				s.t.Fatalf("the stream ended with %v; want %s", err, want)
			}
		}
		got := e.Type
		if got == "" {
			var l struct{ Op, Key, Value string }
			if err := json.Unmarshal([]byte(e.Data), &l); err != nil {
				s.t.Fatalf("%q: %v", e.Data, err)
			}
			got = strings.TrimSpace(l.Op + " " + l.Key + " " + l.Value)
		}
		if got != want {
			s.t.Fatalf("got %s (%s), want %s", got, e.Data, want)
		}
	}
}

// Metric returns the value of the metric whose name and labels match a pattern, or -1.
func Metric(t *testing.T, n *node.Node, pattern string) float64 {
	t.Helper()
	_, body := Fetch(t, "GET", n.HTTPURL()+"/metrics")
	match := regexp.MustCompile(`(?m)^` + pattern + ` (\S+)$`).FindStringSubmatch(body)
	if match == nil {
		return -1
	}
	value, err := strconv.ParseFloat(match[1], 64)
	if err != nil {
		t.Fatal(err)
	}
	return value
}
