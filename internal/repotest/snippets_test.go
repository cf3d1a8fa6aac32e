package repotest

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/snippets"
	"github.com/watchcast/watchcast/node/nodetest"

	// Imported so that go test compiles them before TestSnippets does, instead of both at the same time.
	_ "github.com/watchcast/watchcast/nats/lock"
	_ "github.com/watchcast/watchcast/raftwatch"
)

// TestSnippets runs each Go program in the documentation against a new node, and compares what it prints with the page.
func TestSnippets(t *testing.T) {
	t.Chdir(root)
	var programs []*snippets.Program
	for _, page := range pages(t) {
		if filepath.Base(page) != "integrations.md" { // its programs need other modules; see integrations/test
			programs = append(programs, snippets.Find(t, page)...)
		}
	}
	if len(programs) < 5 {
		t.Fatalf("found only %d Go blocks; has their markup changed?", len(programs))
	}
	snippets.Build(t, strings.TrimSuffix(module, "/"), programs)
	for _, p := range programs {
		t.Run(filepath.Base(p.Page), func(t *testing.T) {
			t.Parallel()
			p.Start(t, nodetest.Start(t).NATSURL())
		})
	}
}
