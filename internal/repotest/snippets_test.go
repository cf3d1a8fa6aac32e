package repotest

import (
	"fmt"
	"io/fs"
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

// TestSnippets runs each Go program in the documentation, and each example of a public package,
// against a new node. It compares what they print with the documented output.
func TestSnippets(t *testing.T) {
	t.Chdir(root)
	library, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(snippets.Docs(library))
	var programs []*snippets.Program
	for _, page := range pages(t) {
		if filepath.Base(page) != "integrations.md" { // its programs need other modules; see integrations/test
			programs = append(programs, snippets.Find(t, page)...)
		}
	}
	if len(programs) < 5 {
		t.Fatalf("found only %d Go blocks; has their markup changed?", len(programs))
	}
	examples := publicExamples(t)
	t.Chdir(library)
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
			if p.Uses(`"status.shop"`) {
				checkService(t, p)
			}
			if filepath.Base(p.Page) == "cache.md" {
				checkStartsInOutage(t, p)
			}
		})
	}
}

// publicExamples returns the Example functions of the library's public packages.
func publicExamples(t *testing.T) (examples []*snippets.Program) {
	for _, dir := range []string{"fanout", "fsm", "nats", "node", "raftwatch"} {
		err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.Name() == "internal":
				return fs.SkipDir
			case strings.HasSuffix(path, "_test.go"):
				examples = append(examples, snippets.Examples(t, path)...)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(examples) < 10 {
		t.Fatalf("found only %d examples; have they moved?", len(examples))
	}
	return examples
}

// checkService makes the changes that "Typed settings" in docs/guide/go-client.md shows, and then restarts
// the service while the bad value is stored.
func checkService(t *testing.T, p *snippets.Program) {
	dir, n := t.TempDir(), nodetest.Start(t)
	url := n.NATSURL()
	put := func(key, value string) {
		if _, err := n.Put(t.Context(), key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	put("shared.workers", "8")
	process := proctest.Start(t, p.Command(t.Context(), dir, url))
	process.AwaitStdout(`\A8 workers`)
	put("shop.workers", "16")
	process.AwaitStdout(`16 workers`)
	put("shop.workers", "0")
	client, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	reports, err := client.Mirror(wait.Bounded(t), "status.shop.>")
	if err != nil {
		t.Fatal(err)
	}
	defer reports.Close()
	wait.Eventually(t, "the rejection is reported", func() bool {
		for report := range reports.State().All() {
			return strings.Contains(string(report.Value), "at least 1")
		}
		return false
	})
	if code := process.Stop(); code != 0 {
		t.Errorf("the service exits with %d after a signal", code)
	}
	proctest.Start(t, p.Command(t.Context(), dir, url)).AwaitStdout(`\A16 workers`)
}

// checkStartsInOutage follows "Start a Go service during an outage" in docs/guide/cache.md.
func checkStartsInOutage(t *testing.T, p *snippets.Program) {
	dir, n := t.TempDir(), nodetest.Start(t)
	url := n.NATSURL()
	process := proctest.Start(t, p.Command(t.Context(), dir, url))
	process.AwaitStdout(`\A4 workers`)
	if _, err := n.Put(t.Context(), "app.workers", []byte("8")); err != nil {
		t.Fatal(err)
	}
	process.AwaitStdout(`8 workers`)
	process.Stop()
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	proctest.Start(t, p.Command(t.Context(), dir, url)).AwaitStdout(`\A8 workers`)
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
