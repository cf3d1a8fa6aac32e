// The programs run in their own processes, so the race detector would only cost another build of
// gRPC.

//go:build !race

package test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/snippets"
	"github.com/watchcast/watchcast/node/nodetest"

	// The page's programs import these, so go.mod must require them.
	_ "github.com/watchcast/watchcast/integrations/grpcresolver"
	_ "google.golang.org/grpc/health"
)

var putCommand = regexp.MustCompile(`(?m)^\$ watchcast put (\S+) (\S+)$`)

// TestProgramsOfTheManual stores the keys that the page's sessions put, and then starts its
// programs in order, so that the gRPC client finds the backend.
func TestProgramsOfTheManual(t *testing.T) {
	pages := snippets.Pages(t, snippets.Docs("../.."))
	page := pages[slices.IndexFunc(pages, func(p string) bool { return filepath.Base(p) == "integrations.md" })]
	programs := snippets.Find(t, page)
	if len(programs) != 5 {
		t.Fatalf("found %d programs, want two for gRPC and one each for OpenFeature, koanf and viper", len(programs))
	}
	snippets.Build(t, "github.com/watchcast/watchcast/integrations/test", programs)
	text, err := os.ReadFile(page)
	must(t, err)
	n := nodetest.Start(t)
	for _, command := range putCommand.FindAllStringSubmatch(string(text), -1) {
		put(t, n, command[1], command[2])
	}
	for _, p := range programs {
		p.Start(t, n.NATSURL())
	}
}
