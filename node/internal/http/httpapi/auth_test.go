package httpapi

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/node/internal/access/rights"
)

const (
	tokenOne = "the-first-token-of-two"
	tokenTwo = "the-second-token-of-two"
)

func tokenFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// TestTokensAsSaved: a byte order mark and Windows line endings do not change the tokens in a file.
// Otherwise each request would get 401.
func TestTokensAsSaved(t *testing.T) {
	t.Parallel()
	first, all, err := readTokens(tokenFile(t, "\ufeff"+tokenOne+" \r\n\r\n"+tokenTwo))
	if err != nil || first != tokenOne || len(all) != 2 || !all.has(tokenOne) || !all.has(tokenTwo) {
		t.Errorf("the first of %d tokens is %q, %v; want %q", len(all), first, err, tokenOne)
	}
	if _, _, err := readTokens(tokenFile(t, tokenOne+"\xfc")); err == nil || !strings.Contains(err.Error(), "save it as UTF-8") {
		t.Errorf("a token that is not UTF-8: %v; want advice to save it as UTF-8", err)
	}
}

// TestOnlyWrongCredentialsAreThrottled: a client that sends its credentials only after a 401 gets
// that 401 immediately, even while others are throttled.
func TestOnlyWrongCredentialsAreThrottled(t *testing.T) {
	file := tokenFile(t, tokenOne)
	synctest.Test(t, func(t *testing.T) {
		s := &Server{options: Options{Private: func() bool { return true }, TokenFile: file, Users: &rights.Users{}, Logger: slog.New(slog.DiscardHandler)}}
		handler, err := s.requireAuth(http.NotFoundHandler())
		if err != nil {
			t.Fatal(err)
		}
		for _, authorization := range []string{"", "Bearer " + tokenTwo, "", "Basic YXBwOg==", ""} { // app, with an empty password
			start := time.Now()
			for range 300 {
				w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/v1/status", nil)
				r.Header.Set("Authorization", authorization)
				if handler.ServeHTTP(w, r); w.Code != http.StatusUnauthorized {
					t.Fatalf("status = %d, want 401", w.Code)
				}
			}
			if took := time.Since(start); (took > 0) != (authorization != "") {
				t.Errorf("300 requests with the authorization %q took %v, want a delay only for wrong credentials", authorization, took)
			}
		}
	})
}
