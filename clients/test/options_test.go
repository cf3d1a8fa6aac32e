//go:build clients

package clients_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/nodetest"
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

// TestCacheOutlastsChdir: a relative path keeps its meaning when the application changes its
// directory.
func TestCacheOutlastsChdir(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n, dir := nodetest.Start(t), t.TempDir()
		p := start(t, nil, l.script("chdir"), n.HTTPURL(), dir, t.TempDir())
		if said := p.line(); said != "moved" {
			t.Fatalf("printed %q", said)
		}
		if _, err := n.Put(wait.Bounded(t), "app.later", []byte("1")); err != nil {
			t.Fatal(err)
		}
		said := p.line()
		if file, err := os.ReadFile(filepath.Join(dir, "keys")); !strings.Contains(string(file), "app.later") {
			t.Errorf("after %q, the cache file contains %q, %v; want the later key", said, file, err)
		}
	})
}
