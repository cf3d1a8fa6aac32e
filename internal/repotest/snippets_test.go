package repotest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/snippets"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/nodetest"

	// Imported so that go test compiles them before TestSnippets does, instead of both at the same
	// time.
	_ "github.com/watchcast/watchcast/nats/lock"
	_ "github.com/watchcast/watchcast/raftwatch"
)

// TestSnippets runs each Go program in the documentation, and each example of package nats, against
// a new node. It compares what they print with the documented output.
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
	examples := snippets.Examples(t, "nats/example_test.go")
	if len(examples) == 0 {
		t.Fatal("found no examples of package nats; have they moved?")
	}
	snippets.Build(t, strings.TrimSuffix(module, "/"), slices.Concat(programs, examples))
	for _, p := range examples {
		t.Run(p.Page, func(t *testing.T) {
			t.Parallel()
			p.Run(t, nodetest.Start(t).NATSURL())
		})
	}
	for _, p := range programs {
		t.Run(filepath.Base(p.Page), func(t *testing.T) {
			t.Parallel()
			p.Start(t, nodetest.Start(t).NATSURL())
			if p.Uses("WatchFrom") {
				checkResumes(t, p)
			}
		})
	}
}

// checkResumes restarts a program that saves its position, first with the same cluster and then
// with another.
func checkResumes(t *testing.T, p *snippets.Program) {
	dir, n := t.TempDir(), nodetest.Start(t)
	run := func(want string, values ...string) {
		for _, value := range values {
			if _, err := n.Put(t.Context(), "app.a", []byte(value)); err != nil {
				t.Fatal(err)
			}
		}
		process := proctest.Start(t, p.Command(t.Context(), dir, n.NATSURL()))
		defer process.Kill()
		process.AwaitStdout(`\A` + want)
		revision, err := n.Put(t.Context(), "app.live", nil)
		if err != nil {
			t.Fatal(err)
		}
		position := fmt.Sprint(revision, "-", n.ClusterID()[:8])
		wait.Eventually(t, "the position is saved", func() bool {
			saved, _ := os.ReadFile(filepath.Join(dir, "app.position"))
			return string(saved) == position
		})
		dir = t.TempDir() // the process may be killed while it writes the file again
		if err := os.WriteFile(filepath.Join(dir, "app.position"), []byte(position), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	run("starting over\nput app.a 2", "1", "2")
	run("put app.a 3\nput app.a 4", "3", "4")
	n = nodetest.Start(t)
	run("starting over\nput app.a 6", "5", "6")
}
