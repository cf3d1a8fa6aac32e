package transfer_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// Permission for kv.list.app or kv.list does not include the subjects of narrower lists.
func TestImportNeedsOnlyThePermissionForItsCommonPrefix(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: app, password: secret, permissions: {publish: ["kv.list.app", "kv.since.app", "kv.put.>", "kv.get.>"], subscribe: ">"}}
			{user: root, password: secret, permissions: {publish: ["kv.list", "kv.since", "kv.put.>", "kv.get.>"], subscribe: ">"}} ] }`)
	})
	for user, text := range map[string]string{"app": "app:\n  k: v", "root": "k: v"} {
		term := keystest.Open(t, strings.Fields("--password secret --user "+user+" -s "+n.NATSURL())...)
		term.Want(term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", text), "--prefix=>", "--if-rev", fmt.Sprint(n.Revision())), `1 key written`)
	}
}

func TestIfRevDetectsADeleteInALargeImport(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "b.k999", "v")
	reviewed := fmt.Sprint(n.Revision())
	clitest.Delete(t, n, "b.k999")
	term.Want(term.Run(cli.Conflict, "import", keystest.YamlSections(t, 1000, "a", "v", "b", "v"), "--prefix=>", "--if-rev", reviewed), `1 key changed .*: b.k999 \(delete `)
}

// The keys of the import have no common prefix, so a catch-up of all of them would be rejected.
func TestIfRevSurvivesChurnUnderAnotherPrefix(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	c, _ := clitest.ClientOf(t, n.NATSURL())
	reviewed := n.Revision()
	clitest.PutAll(t, c, "", clitest.Numbered("rows.%d", 66_000)...)
	if _, err := c.DeleteAll(t.Context(), "rows.>"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Since(t.Context(), ">", reviewed); !errors.Is(err, nats.ErrGone) {
		t.Fatalf("Since(>) returned %v; want the store to have forgotten deletes", err)
	}
	term := keystest.Open(t, "-s", n.NATSURL())
	term.Want(term.Run(cli.OK, "import", keystest.YamlSections(t, 1, "db", "v", "log", "v"), "--prefix=>", "--if-rev", fmt.Sprint(reviewed)), `2 keys written`)
}
