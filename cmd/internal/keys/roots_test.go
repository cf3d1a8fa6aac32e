package keys

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestOneRootWarns: with only --watch-root, a put goes to the cluster that has the default roots.
func TestOneRootWarns(t *testing.T) {
	t.Parallel()
	url := clitest.StartNode(t).NATSURL()
	for flags, want := range map[string]string{
		"--watch-root other":              `^watchcast put: --watch-root is set without --kv-root, .*\n\d+\n$`,
		"--watch-root other --kv-root kv": `^\d+\n$`,
		"--watch-root watch":              `^\d+\n$`,
	} {
		term := terminal{t, append(strings.Fields(flags), "-s", url)}
		term.want(term.run(cli.OK, "put", "k", "v"), want)
	}
}
