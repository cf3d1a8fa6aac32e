package keys_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/node"
)

// TestGetAtRevisionOfKeyWithTTL: whatever became of a key with a TTL, get --rev does not deny that
// it existed.
func TestGetAtRevisionOfKeyWithTTL(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	revision, err := n.Put(t.Context(), "session", []byte("ann"), node.TTL(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	check := func(state string) {
		var out strings.Builder
		code := keys.Get(t.Context(), []string{"session", "--rev", fmt.Sprint(revision), "-s", n.NATSURL()}, nil, &out, &out)
		if code == cli.OK || strings.Contains(out.String(), "did not exist") || !strings.Contains(out.String(), "TTL") {
			t.Errorf("for a key that is %s: exit code %d, output %q; want an error that mentions the TTL", state, code, &out)
		}
	}
	check("alive")
	clitest.Delete(t, n, "session")
	check("gone")
	clitest.Put(t, n, "session", "bob")
	check("permanent now")
}
