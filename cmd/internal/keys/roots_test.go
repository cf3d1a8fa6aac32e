package keys_test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

// With only --watch-root, a put would go to the cluster that has the default roots.
func TestOneRootIsRejected(t *testing.T) {
	t.Parallel()
	url := clitest.StartNode(t).NATSURL()
	for flags, code := range map[string]int{
		"--watch-root other":              cli.Usage,
		"--watch-root other --kv-root kv": cli.OK,
		"--watch-root watch":              cli.OK,
	} {
		term := keystest.Open(t, append(strings.Fields(flags), "-s", url)...)
		if out := term.Run(code, "put", "k", "v"); strings.Contains(out, "without --kv-root") != (code == cli.Usage) {
			t.Errorf("with %s, put printed %q", flags, out)
		}
	}
}
