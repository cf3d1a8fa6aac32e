package keys

import (
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

func TestListWarnsOnceAboutCutValues(t *testing.T) {
	t.Parallel()
	n, fits := clitest.StartNode(t), strings.Repeat("v", connect.MaxShownBytes)
	clitest.Put(t, n, "fits", fits)
	clitest.Put(t, n, "large.a", fits+"a")
	clitest.Put(t, n, "large.b", fits+"b")
	backup := func(string, string) (iter.Seq[nats.Change], error) {
		return slices.Values([]nats.Change{{Key: "large", Value: []byte(fits + "c")}}), nil
	}
	for arg, want := range map[string]int{">": 1, "--backup=file": 1, "fits": 0, "--keys": 0, "--json": 0} {
		var stdout, stderr strings.Builder
		code := List(t.Context(), []string{"-s", n.NATSURL(), arg}, backup, &stdout, &stderr)
		if code != cli.OK || strings.Count(stderr.String(), "--json") != want || strings.Contains(stdout.String(), "--json") {
			t.Errorf("list %s: exit code %d, standard error %q; want %d warnings", arg, code, &stderr, want)
		}
	}
}
