package transfer_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

// TestSealingNamesClearTextInTheHistory: also if the key no longer has it, and only if it ever had any.
func TestSealingNamesClearTextInTheHistory(t *testing.T) {
	t.Parallel()
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	recipients := clitest.TempFile(t, "app.pub", identity.Recipient().String())
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	for _, command := range []string{"put", "import", "deploy"} {
		for name, c := range map[string]struct {
			before   []string
			wantHint bool
		}{
			"new":      {nil, false},
			"clear":    {[]string{"put KEY secret"}, true},
			"deleted":  {[]string{"put KEY secret", "delete KEY"}, true},
			"expiring": {[]string{"put KEY secret", "put KEY other --ttl 1h"}, true},
			"purged":   {[]string{"put KEY secret", "delete KEY --purge"}, false},
		} {
			prefix := command + "-" + name
			key := prefix + ".db.password"
			for _, step := range c.before {
				term.Run(cli.OK, strings.Fields(strings.Replace(step, "KEY", key, 1))...)
			}
			sealed := keystest.SealedValue(t, key)
			out := term.Run(cli.OK, map[string][]string{
				"put":    {"put", key, "secret", "--seal", recipients},
				"import": {"import", clitest.TempFile(t, "a.yaml", fmt.Sprintf("db: {password: %q}", sealed)), "--prefix", prefix, "--with-ttl"},
				"deploy": {"deploy", filepath.Dir(clitest.TempFile(t, "db.yaml", fmt.Sprintf("password: %q", sealed))), "--prefix", prefix},
			}[command]...)
			if strings.Contains(out, "may still hold the clear text of "+key) != c.wantHint {
				t.Errorf("%s over a key that is %s prints %q; want a hint: %v", command, name, out, c.wantHint)
			}
		}
	}
}
