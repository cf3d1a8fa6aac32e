package keys_test

import (
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/nats"
)

func TestListPrintsWholeValuesToAPipe(t *testing.T) {
	t.Parallel()
	n, large := clitest.StartNode(t), strings.Repeat("v", connect.MaxShownBytes)+"end"
	clitest.Put(t, n, "large", large)
	backup := func(string, string) (iter.Seq[nats.Change], error) {
		return slices.Values([]nats.Change{{Key: "large", Value: []byte(large)}}), nil
	}
	for _, arg := range []string{">", "--backup=file"} {
		var output strings.Builder
		code := keys.List(t.Context(), []string{"-s", n.NATSURL(), arg}, backup, &output, &output)
		if code != cli.OK || output.String() != "large  "+large+"\n" {
			t.Errorf("list %s: exit code %d, output %q; want the whole value", arg, code, &output)
		}
	}
}
