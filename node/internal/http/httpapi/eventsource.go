package httpapi

import (
	"bytes"
	"fmt"
	"net/http"
)

// forEventSource lets a browser's EventSource reconnect after a 503, which a node sends while it
// starts or has too many watches. An EventSource gives up permanently after an error, but
// reconnects when a stream ends, so it gets an empty stream with the reason as a comment.
func forEventSource(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Accept") == "text/event-stream" {
			w = &eventSource{ResponseWriter: w}
		}
		next.ServeHTTP(w, r)
	})
}

type eventSource struct {
	http.ResponseWriter
	refused bool // the response is a 503
}

var _ interface{ Unwrap() http.ResponseWriter } = (*eventSource)(nil)

// Unwrap is for [http.ResponseController].
func (e *eventSource) Unwrap() http.ResponseWriter { return e.ResponseWriter }

func (e *eventSource) WriteHeader(status int) {
	if status == http.StatusServiceUnavailable {
		e.refused, status = true, http.StatusOK
		e.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
	}
	e.ResponseWriter.WriteHeader(status)
}

func (e *eventSource) Write(p []byte) (int, error) {
	if !e.refused {
		return e.ResponseWriter.Write(p)
	}
	for line := range bytes.Lines(p) {
		if _, err := fmt.Fprintf(e.ResponseWriter, ": %s", line); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}
