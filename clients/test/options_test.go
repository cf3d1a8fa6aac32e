//go:build clients

package clients_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

// TestMirrorWithHeaders: the mirror in JavaScript sends the headers of its caller, beside its own.
func TestMirrorWithHeaders(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Program") != "options" || r.Header.Get("Authorization") != "Bearer secret" {
			http.Error(w, fmt.Sprint("the headers are ", r.Header), http.StatusForbidden)
			return
		}
		fmt.Fprint(w, "id: 1-5f0c2a91\n\n")
	}))
	t.Cleanup(server.Close)
	if said := start(t, nil, javascript.script("options"), server.URL).line(); said != "done" {
		t.Errorf("printed %q", said)
	}
}
