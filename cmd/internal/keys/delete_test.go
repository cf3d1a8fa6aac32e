package keys_test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

// TestDeleteAllSkipsLocks, in each of its modes, unless the pattern spells out their token. The
// modes in parts use the Go client's DeleteAll and PurgeAll.
func TestDeleteAllSkipsLocks(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	const skipped = `skipping 1 lock key: jobs.nightly.lock.x7; `
	for _, mode := range []string{"", "--in-parts", "--purge", "--purge --in-parts"} {
		deleteAll := func(code int, args ...string) string {
			t.Helper()
			return term.Run(code, append(strings.Fields("delete --all "+mode), args...)...)
		}
		term.Run(cli.OK, "put", "jobs.nightly.lock.x7", "holder", "--ttl=1h")
		term.Run(cli.OK, "put", "jobs.web", "up", "--ttl=1h")
		term.Run(cli.OK, "put", "jobs.db.lock.timeout", "5s")
		plan := deleteAll(cli.OK, "jobs.>", "--dry-run")
		term.Want(plan, skipped)
		if strings.Contains(plan, "lock.x7\n") {
			t.Errorf("%q: the dry run lists the lock: %s", mode, plan)
		}
		term.Want(deleteAll(cli.OK, "jobs.>"), skipped)
		if got := keystest.Values(t, n); got != "jobs.nightly.lock.x7=holder " {
			t.Fatalf("%q left %q; want only the lock", mode, got)
		}
		term.Want(deleteAll(cli.NotFound, "jobs.nightly.>"), skipped+`.*\n.*no other key matches`)
		deleteAll(cli.OK, "jobs.*.lock.*")
		if got := keystest.Values(t, n); got != "" {
			t.Fatalf("%q left %q, although the pattern spells out the lock", mode, got)
		}
	}
}

// TestRevertSkipsLocks: a revert deletes the other keys that were created since its revision.
func TestRevertSkipsLocks(t *testing.T) {
	t.Parallel()
	n, term, old := keystest.Deployed(t, 1)
	held := strings.TrimSpace(term.Run(cli.OK, "put", "app.job.lock.x7", "holder", "--ttl=1h"))
	term.Run(cli.OK, "put", "app.later", "v")
	term.Run(cli.OK, "revert", "app.>", "--only", held)
	term.Run(cli.OK, "revert", "app.>", "--to", old)
	if got := keystest.Values(t, n); got != "app.job.lock.x7=holder app.k0000=old " {
		t.Errorf("the revert left %s", got)
	}
}
