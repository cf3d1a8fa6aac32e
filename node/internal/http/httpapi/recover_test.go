package httpapi

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestPanicFailsOnlyItsRequest: the log gets the stack, and the client neither the panic's value nor
// a response that looks complete.
func TestPanicFailsOnlyItsRequest(t *testing.T) {
	for _, c := range []struct {
		name, method, sent string
		status             int // 0: the response is interrupted
	}{
		{"a read", http.MethodGet, "", http.StatusInternalServerError},
		{"a read that has started", http.MethodGet, "[", 0},
		{"a write", http.MethodPut, "", 0},
	} {
		var log strings.Builder
		s := &Server{options: Options{ForKeys: func(*http.Request) bool { return false }, Logger: slog.New(slog.NewTextHandler(&log, nil))}}
		web := httptest.NewServer(s.serverFor(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if c.sent == "" {
				w.Header().Set("Content-Length", "9") // the error's body must not inherit it
			} else {
				io.WriteString(w, c.sent)
			}
			panic("secret")
		})).Handler)
		request, _ := http.NewRequest(c.method, web.URL, nil)
		status, body := 0, []byte(nil)
		if resp, err := web.Client().Do(request); err == nil {
			if body, err = io.ReadAll(resp.Body); err == nil {
				status = resp.StatusCode
			}
			resp.Body.Close()
		}
		web.Close()
		if status != c.status || strings.Contains(string(body), "secret") {
			t.Errorf("%s: got status %d and %q, want %d without the panic's value", c.name, status, body, c.status)
		}
		if !strings.Contains(log.String(), "recover_test.go") {
			t.Errorf("%s: the log lacks the stack: %s", c.name, &log)
		}
	}
}
