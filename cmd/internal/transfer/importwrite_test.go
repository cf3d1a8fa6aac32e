package transfer_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// beforeWrite returns a terminal for one command, which calls race before the command's first write
// reaches the node.
func beforeWrite(t *testing.T, n *node.Node, race func()) keystest.Terminal {
	t.Helper()
	return keystest.Observed(t, n, func(sent []byte) {
		if race != nil && (bytes.Contains(sent, []byte("PUB kv.batch")) || bytes.Contains(sent, []byte("PUB kv.put"))) {
			race()
			race = nil
		}
	})
}

// Another import finishes between the comparison and the write.
func TestSimultaneousImportsLeaveOneFile(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, other string
		keys        int
		flags       []string
		code        int
	}{
		{"an unchanged key", "k0001", 2, nil, cli.OK},
		{"too many keys to check", "k4100", nats.MaxLargeOperations + 10, nil, cli.OK},
		{"a new key", "extra", 2, []string{"--delete"}, cli.OK},
		{"in parts", "k0001", 2, []string{"--in-parts"}, cli.Conflict},
	} {
		t.Run(c.name, func(t *testing.T) {
			n, term, _ := keystest.Deployed(t, c.keys)
			clitest.Put(t, n, "app.k0000", "earlier")
			slow := beforeWrite(t, n, func() { clitest.Put(t, n, "app."+c.other, "other") })
			out := slow.Run(c.code, append([]string{"import", keystest.ConfigFile(t, c.keys, "old"), "--prefix=app"}, c.flags...)...)
			keystest.WantCount(t, n, "earlier", 0)
			if c.code == cli.OK {
				keystest.WantCount(t, n, "other", 0)
			} else {
				term.Want(out, "another client has changed app."+c.other)
			}
		})
	}
}

func TestImportGivesUpIfKeysKeepChanging(t *testing.T) {
	t.Parallel()
	n, _, _ := keystest.Deployed(t, 2)
	batches := 0
	busy := keystest.Observed(t, n, func(sent []byte) {
		if now := bytes.Count(sent, []byte("PUB kv.batch")); now > batches {
			batches = now
			clitest.Put(t, n, fmt.Sprint("app.extra", now), "1")
		}
	})
	busy.Want(busy.Run(cli.Conflict, "import", keystest.ConfigFile(t, 2, "new"), "--prefix=app", "--delete"), "kept changing.*nothing was written")
	keystest.WantCount(t, n, "old", 2)
}

// One change needs no right to batches, although its guard would.
func TestImportWithoutTheRightToBatches(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: app, password: secret, permissions: {publish: ["kv.list.>", "kv.get.>", "kv.put.>"], subscribe: ">"}} ] }`)
	})
	term := keystest.Open(t, strings.Fields("--password secret --user app -s "+n.NATSURL())...)
	term.Want(term.Run(cli.Failed, "import", keystest.ConfigFile(t, 2, "v"), "--prefix=app"), "nothing was changed.*--in-parts")
	term.Run(cli.OK, "import", keystest.ConfigFile(t, 2, "v"), "--prefix=app", "--in-parts")
	term.Run(cli.OK, "import", keystest.ConfigFile(t, 3, "v"), "--prefix=app")
	keystest.WantCount(t, n, "v", 3)
}

func TestImportDeleteNamesKeysAndSparesOthers(t *testing.T) {
	t.Parallel()
	n, term, _ := keystest.Deployed(t, 3)
	term.Run(cli.OK, "put", "app.token", "live", "--ttl", "1h")
	clitest.Put(t, n, "app.password", typed.SealedPrefix+"AAAA")
	out := term.Run(cli.OK, "import", keystest.ConfigFile(t, 2, "old"), "--prefix=app", "--delete")
	term.Want(out, `skipping 1 key with a TTL: app.token\n.*keeping 1 sealed key that the file lacks: app.password;.*\n.*1 deleted.*\n.*deleted app.k0002\n`)
	if got := keystest.Values(t, n); !strings.Contains(got, "app.password=") || !strings.Contains(got, "app.token=") {
		t.Errorf("the import left %s", got)
	}

	before := n.Revision()
	out, _ = keystest.ImportJSON(t, n, cli.OK, `{"k0000": "new"}`, "--delete", "--json")
	var result struct {
		Previous uint64 `json:"previous_revision"`
		Revision uint64
		Deleted  []string `json:"deleted_keys"`
	}
	err := json.Unmarshal([]byte(out), &result)
	e, _ := n.Get(t.Context(), "app.k0000")
	if err != nil || result.Revision != e.Revision || result.Previous < before || fmt.Sprint(result.Deleted) != "[app.k0001]" {
		t.Errorf("import printed %s, %v; want revision %d and the deleted key", out, err, e.Revision)
	}
	term.Run(cli.OK, "revert", "app.>", "--to", fmt.Sprint(result.Previous))
	keystest.WantCount(t, n, "old", 2)
}

func TestUndoOfAnImportSkipsKeysWithATTL(t *testing.T) {
	t.Parallel()
	n, term, _ := keystest.Deployed(t, 3)
	old := strings.TrimSpace(term.Run(cli.OK, "put", "app.k0003", "notice", "--ttl", "1h"))
	deploy := []string{"import", keystest.ConfigFile(t, 4, "new"), "--prefix=app", "--with-ttl"}
	term.Want(term.Run(cli.OK, append(deploy, "--dry-run")...), `~ app.k0003  notice → new  \(removes its TTL\)\n`)
	term.Want(term.Run(cli.OK, append(deploy, "--dry-run", "--json")...), `"old_ttl":"`)
	out := term.Run(cli.OK, deploy...)
	term.Want(term.UndoWith(cli.Failed, out), `cannot revert app.k0003, `)
	term.Run(cli.OK, "put", "app.k0002", "held", "--ttl", "1h")
	term.Want(term.Run(cli.Failed, "revert", "app.>", "--to", old), `(?s)skipping app.k0002, .*cannot revert app.k0003, `)
	if got := keystest.Values(t, n); got != "app.k0000=old app.k0001=old app.k0002=held app.k0003=new " {
		t.Errorf("the undo left %s", got)
	}
}

func TestImportSkipsLeasedKeysOfEtcd(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	_, said := keystest.ImportJSON(t, n, cli.OK, `{"header": {"cluster_id": 1, "revision": 3}, "count": 2,
		"kvs": [{"key": "YQ==", "value": "MQ=="}, {"key": "Yg==", "value": "Mg==", "lease": 7587869165398430469}]}`)
	if got := keystest.Values(t, n); got != "app.a=1 " || !strings.Contains(said, "skipping 1 key with an etcd lease") {
		t.Errorf("the import left %s, and printed %s", got, said)
	}
}
