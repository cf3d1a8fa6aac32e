package transfer_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

func TestBulkChangeIsOneRevisionOrNone(t *testing.T) {
	t.Parallel()
	n, term, _ := keystest.Deployed(t, 300)
	counted := countRevisions(t, n)
	makes := func(revisions int, code int, args ...string) string {
		t.Helper()
		out := term.Run(code, args...)
		if made := counted(); made != revisions {
			t.Errorf("%q made %d revisions, want %d", args, made, revisions)
		}
		return out
	}
	many := keystest.ConfigFile(t, nats.MaxLargeOperations+1, "many")
	term.Want(makes(0, cli.Usage, "import", many, "--prefix=app"), "more than 4096 keys.*nothing was changed.*pass --in-parts")
	makes(0, cli.Usage, "import", many, "--prefix=app", "--dry-run")
	term.Want(makes(0, cli.Usage, "import", keystest.ConfigFile(t, 200, strings.Repeat("x", 6000)), "--prefix=app"), "too large.*nothing was changed.*pass --in-parts")
	term.Want(makes(0, cli.Usage, "import", keystest.ConfigFile(t, 200, "{$value: x, $ttl: 100000h}"), "--prefix=app"), "TTL.*nothing was changed")
	makes(0, cli.Usage, "delete", "app.k0001", "--atomic")
	makes(0, cli.Usage, "delete", "--all", "app.>", "--atomic", "--in-parts")

	out := makes(1, cli.OK, "import", keystest.ConfigFile(t, 400, "new"), "--prefix=app")
	term.Want(out, `--only \d+ --server`)
	makes(0, cli.OK, "import", keystest.ConfigFile(t, 400, "new"), "--prefix=app")
	term.Undo(out)
	if made := counted(); made != 1 {
		t.Errorf("the undo made %d revisions, want 1", made)
	}
	keystest.WantCount(t, n, "old", 300)
	makes(1, cli.OK, "delete", "--all", "app.k0001")
	term.Want(makes(1, cli.OK, "delete", "--all", "app.>"), `^299\n.*to undo`)
	before := n.Revision()
	term.Want(term.Run(cli.OK, "delete", "--all", "--purge", "app.>"), `^400\n$`)
	if made := n.Revision() - before; made != 1 { // no key is left to have an event
		t.Errorf("the purge made %d revisions, want 1", made)
	}
	makes(0, cli.NotFound, "delete", "--all", "app.>")

	before = n.Revision()
	out = makes(33, cli.OK, "import", many, "--prefix=app", "--in-parts")
	term.Want(makes(0, cli.Usage, "delete", "--all", "app.>"), "pass --in-parts")
	term.Want(makes(0, cli.Usage, "revert", "app.>", "--to", fmt.Sprint(before)), "pass --in-parts")
	term.Undo(out)
	keystest.WantCount(t, n, "many", 0)
}

// countRevisions returns a function that counts the revisions with events since its last call. The
// node's own revision would also count a retry, which changes nothing.
func countRevisions(t *testing.T, n *node.Node) func() int {
	w, err := n.Watch(t.Context(), ">", fanout.WithBuffer(1<<16))
	if err != nil {
		t.Fatal(err)
	}
	m, err := n.Mirror(wait.Bounded(t), ">")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	seen := m.State().LastChange()
	return func() int {
		revisions := make(map[uint64]bool)
		if err := m.Wait(wait.Bounded(t), n.Revision()); err != nil {
			t.Fatal(err)
		}
		for last := m.State().LastChange(); last > seen; {
			e, err := w.Next(wait.Bounded(t))
			if err != nil {
				t.Fatal(err)
			}
			if revisions[e.Revision] = true; e.Batch+1 >= e.BatchSize {
				seen = e.Revision
			}
		}
		return len(revisions)
	}
}

// Two large imports in quick succession look like the batches of one, and the second has more
// previews than a message holds.
func TestHistoryShowsALargeBatchAsOneChange(t *testing.T) {
	t.Parallel()
	n, term, _ := keystest.Deployed(t, nats.MaxOperations)
	term.Run(cli.OK, "import", keystest.ConfigFile(t, 3000, "first"), "--prefix=app", "--atomic")
	first := n.Revision()
	term.Run(cli.OK, "import", keystest.ConfigFile(t, 4000, strings.Repeat("x", 120)), "--prefix=app."+strings.Repeat("y", 55), "--atomic")
	term.Want(term.Run(cli.OK, "history", "app.>"), fmt.Sprintf(`to undo only revision %d: .* --only %[1]d `, first+1))
}

func TestAtomicPlansAgainIfAKeyVanishes(t *testing.T) {
	t.Parallel()
	n, term, old := keystest.Deployed(t, 200)
	vanish := func(key string) keystest.Terminal {
		return keystest.Racing(t, n, 1, func() { clitest.Delete(t, n, key) })
	}
	term.Want(vanish("app.k0199").Run(cli.OK, "import", keystest.ConfigFile(t, 10, "new"), "--prefix=app", "--delete", "--atomic"), "10 keys written, 189 deleted")
	clitest.Put(t, n, "app.extra", "1")
	vanish("app.extra").Run(cli.OK, "revert", "app.>", "--to", old, "--atomic")
	keystest.WantCount(t, n, "old", 200)
	term.Want(vanish("app.k0000").Run(cli.OK, "delete", "--all", "app.>", "--atomic"), `^199\n`)
}

// A new plan would include the hotfix in its conditions, and so overwrite it.
func TestAtomicRevertKeepsItsConditions(t *testing.T) {
	t.Parallel()
	n, term, old := keystest.Deployed(t, 200)
	term.Run(cli.OK, "import", keystest.ConfigFile(t, 200, "new"), "--prefix=app")
	clitest.Put(t, n, "app.extra", "1")
	out := keystest.Racing(t, n, 1, func() {
		clitest.Delete(t, n, "app.extra")
		clitest.Put(t, n, "app.k0199", "hotfix")
	}).Run(cli.Conflict, "revert", "app.>", "--to", old, "--atomic")
	term.Want(out, "nothing was written")
	keystest.WantCount(t, n, "new", 199)
}

func TestConflictInASmallImportWritesNothing(t *testing.T) {
	t.Parallel()
	n, term, old := keystest.Deployed(t, 4)
	hotfix := keystest.Racing(t, n, 1, func() { clitest.Put(t, n, "app.k0003", "hotfix") })
	term.Want(hotfix.Run(cli.Conflict, "import", keystest.ConfigFile(t, 4, "new"), "--prefix=app", "--if-rev", old), "nothing was written")
	keystest.WantCount(t, n, "new", 0)

	vanish := keystest.Racing(t, n, 1, func() { clitest.Delete(t, n, "app.k0003") }) // no conflict, because the import wants it gone
	vanish.Run(cli.OK, "import", keystest.ConfigFile(t, 2, "new"), "--prefix=app", "--delete", "--if-rev", fmt.Sprint(n.Revision()))
	if got := keystest.Values(t, n); got != "app.k0000=new app.k0001=new " {
		t.Errorf("the import left %s", got)
	}
}

func TestConflictInALargeRevert(t *testing.T) {
	t.Parallel()
	n, term, old := keystest.Deployed(t, 200)
	term.Run(cli.OK, "import", keystest.ConfigFile(t, 200, "new"), "--prefix=app")
	out := keystest.Racing(t, n, 1, func() { clitest.Put(t, n, "app.k0199", "hotfix") }).Run(cli.Conflict, "revert", "app.>", "--to", old, "--in-parts")
	term.Want(out, `to undo .*\n.*a key changed during the revert, which stopped after \d+ keys; another revert would overwrite`)
}

// The undo of a rerun would cover only the rest.
func TestInterruptedCommandsPrintTheirUndo(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		batch int
		args  []string
		says  string
	}{
		{"import", 2, []string{"import", keystest.ConfigFile(t, 300, "new"), "--prefix=app", "--in-parts"}, "128 of 300 changes written"},
		{"atomic import", 1, []string{"import", keystest.ConfigFile(t, 300, "new"), "--prefix=app"}, "all changes take effect or none"},
		{"delete", 2, []string{"delete", "--all", "app.>", "--in-parts"}, "rerun"},
		{"revert", 2, []string{"revert", "app.>", "--to", "1", "--in-parts"}, "128 reverted"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n, term, old := keystest.Deployed(t, 300)
			ctx, interrupt := context.WithCancel(t.Context())
			out := keystest.Racing(t, n, c.batch, func() { interrupt(); <-t.Context().Done() }).RunUntil(ctx, cli.Failed, c.args...)
			term.Want(out, "to undo .* --to "+old+" ")
			term.Want(out, "interrupted.*"+c.says)
		})
	}
}

func TestImportCopiesNoLock(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.other.lock.b", "permanent")
	out, said := keystest.ImportJSON(t, n, cli.OK, `{
		"job.lock.a":   {"$value": "", "$ttl": "1h"},
		"other.lock.b": {"$value": "", "$ttl": "1h"},
		"db.lock.wait": "5s",
		"web.1":        {"$value": "up", "$ttl": "1h"},
		"web.2":        {"$value": "up", "$ttl": "1h"}
	}`)
	if got := keystest.Values(t, n); got != "app.db.lock.wait=5s app.other.lock.b=permanent app.web.1=up app.web.2=up " || !strings.HasPrefix(out, "3 keys written") {
		t.Errorf("the import left %s, and printed %s", got, out)
	}
	keystest.Terminal{T: t}.Want(said, `skipping 2 keys with a TTL: app.job.lock.a, app.other.lock.b\n`)
}

func TestAtomicDryRunChecksTheSize(t *testing.T) {
	t.Parallel()
	n, term, _ := keystest.Deployed(t, 1)
	tooLarge := func(command ...string) {
		t.Helper()
		term.Run(cli.OK, append(command, "--in-parts", "--dry-run")...)
		term.Want(term.Run(cli.Usage, append(command, "--dry-run")...), "too large for one revision")
		term.Want(term.Run(cli.Usage, command...), "too large for one revision")
	}
	long := []string{"import", keystest.ConfigFile(t, 1100, "v"), "--prefix=long." + strings.Repeat("k", 1000)}
	before := fmt.Sprint(n.Revision())
	tooLarge(long...)
	term.Run(cli.OK, append(long, "--in-parts")...)
	tooLarge("delete", "--all", "long.>")
	tooLarge("revert", "long.>", "--to", before)
	huge := []string{"import", keystest.ConfigFile(t, 1, strings.Repeat("x", 1<<20)), "--prefix=app"}
	term.Want(term.Run(cli.Usage, append(huge, "--dry-run")...), "too large for one revision")
	term.Want(term.Run(cli.Usage, huge...), "app.k0000: .*; nothing was written\n")

	tight := []string{"import", keystest.ConfigFile(t, 1000, strings.Repeat("x", 965)), "--prefix=app"}
	term.Want(term.Run(cli.OK, append(tight, "--atomic", "--dry-run")...), "with --if-rev, this change would be too large")
	tooLarge(append(tight, "--if-rev", fmt.Sprint(n.Revision()))...)
	term.Run(cli.OK, append(tight, "--atomic")...)
}
