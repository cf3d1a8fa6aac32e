package history_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestHistoryMarksGaps: one key has changed more often than the history keeps, so writes are
// missing from the middle.
func TestHistoryMarksGaps(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "app.quiet", "a")
	var inGap string
	for i := range 14 {
		clitest.Put(t, n, "app.busy", fmt.Sprint(i))
		if i == 2 {
			inGap = time.Now().Format(time.RFC3339Nano)
		}
	}
	const gap = `changes to app.busy before revision \d+ are missing from the history\n`
	listed := term.Run(cli.OK, "history", "app.>")
	term.Want(listed, `\(no undo: .*\n  put  app.busy  4\n… `+gap+`revision .*\(undo with --only \d+\)\n  put  app.quiet  a\n`)
	offered := regexp.MustCompile(`(--to|--only) (\d+)(?:\)| also undoes)`).FindAllStringSubmatch(listed, -1)
	if len(offered) != 10 {
		t.Fatalf("%d undos are offered, want 10:\n%s", len(offered), listed)
	}
	for _, undo := range offered {
		term.Want(term.Run(cli.OK, "revert", "app.>", undo[1], undo[2], "--dry-run"), `would `)
	}
	term.Want(term.Run(cli.OK, "history", "app.>", "--before", offered[8][2]), `^… `+gap+`revision .*--only`)
	term.Want(term.Run(cli.OK, "history", "app.>", "--json"), `(?s)`+gap+`.*"no_undo":true`)
	term.Want(term.Run(cli.Failed, "revert", "app.>", "--to", inGap), `^[^\n]*does not reach back to \S+ for key "app.busy".*\n$`)

	// A value with a TTL is not kept either, so a revert fails for its key.
	term.Run(cli.OK, "put", "app.lease", "v", "--ttl", "1h")
	clitest.Put(t, n, "app.lease", "permanent")
	term.Want(term.UndoWith(cli.Failed, term.Run(cli.OK, "history", "app.>", "--limit", "1")), "cannot revert app.lease")
}

// TestOfferedUndoIsExact: it covers the whole revision and nothing else, or says how it differs.
func TestOfferedUndoIsExact(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "shop.web.port", "1")
	term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{web: {port: 2}, db: {port: 2}}"), "--prefix", "shop")
	bad := n.Revision()
	clitest.Put(t, n, "shop.other", "later")

	term.Want(term.Run(cli.OK, "revert", "shop.web.>", "--only", fmt.Sprint(bad), "--dry-run"),
		fmt.Sprintf(`revision %d also changed shop.db.port, outside shop.web.>; this does not undo that\n`, bad))
	listed := term.Run(cli.OK, "history", "shop.web.>")
	term.Want(listed, fmt.Sprintf(`\(changed again since; --to %d also undoes all later changes\)`, bad-2))
	term.Want(listed, `which also changed shop.db.port: `)
	term.Undo(listed)
	keystest.WantValues(t, n, "shop.other=later shop.web.port=1 ")
}

// TestRevertNamesNoDoubtfulRevision: after a purge, the last change before a time is unknown.
func TestRevertNamesNoDoubtfulRevision(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "other", "v")
	clitest.Put(t, n, "app.k", "v")
	then := time.Now().Format(time.RFC3339Nano)
	term.Run(cli.OK, "delete", "--purge", "app.k")
	term.Want(term.Run(cli.Failed, "revert", "app.k", "--to", then), `^watchcast revert: nothing was changed: .* state of app.k at \S+; choose a later time\n$`)
}

// TestHistoryListsEachPartOfAWrite: the suggested undo names the one revision that it covers, and
// the advice for all parts works. The parts are too large for one page.
func TestHistoryListsEachPartOfAWrite(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "gw.old", "good")
	before, good := n.Revision(), keystest.Values(t, n)
	const parts = 8
	term.Run(cli.OK, "import", keystest.YamlSections(t, parts*nats.MaxOperations, "routes", strings.Repeat("v", 150)), "--prefix", "gw", "--in-parts")

	const advice = `each part of a write with --in-parts is a revision; to undo all parts, revert --to the revision before the first\n$`
	for _, limit := range []int{1, parts} {
		listed := term.Run(cli.OK, "history", "gw.>", "--limit", fmt.Sprint(limit))
		term.Want(listed, fmt.Sprintf(`^(revision \d+ .*\(undo with --only \d+\)\n(  put .*\n){20}  and 108 more\n){%d}.*pass --before %d\n.*to undo only revision %d: .*\n.*%s`,
			limit, n.Revision()-uint64(limit)+1, n.Revision(), advice))
	}
	if deleted := strings.Count(term.Undo(term.Run(cli.OK, "history", "gw.>")), "deleted "); deleted != nats.MaxOperations {
		t.Errorf("the undo of one part deleted %d keys, want %d", deleted, nats.MaxOperations)
	}
	term.Run(cli.OK, "revert", "gw.>", "--to", fmt.Sprint(before))
	if now := keystest.Values(t, n); now != good {
		t.Errorf("the keys are %.200s; want %s", now, good)
	}
}

// TestHistoryShowsWhatChanged: it shows changed lines only to users who may get the key.
func TestHistoryShowsWhatChanged(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: reader, password: secret, keys: {read: app}}
			{user: follower, password: secret, permissions: {publish: "kv.since.app", subscribe: "_INBOX_follower.>"}} ] }`)
	})
	header := strings.Repeat("# Managed by the platform team.\n", 10)
	for _, port := range []string{"80", "81"} {
		clitest.Put(t, n, "app.conf", header+"listen "+port+";\n")
	}
	login := func(user string) keystest.Terminal {
		return keystest.Open(t, "-s", n.NATSURL(), "--user", user, "--password", "secret")
	}
	reader, follower := login("reader"), login("follower")
	const rows = `  put  app.conf  \(331 bytes, lines: -1 \+1\)\n    -listen 80;\n    \+listen 81;\nrevision .*\n  put  app.conf  \(331 bytes, new\)\n`
	reader.Want(reader.Run(cli.OK, "history", "app.>"), rows+`.*, except for any keys outside app.>: `)
	reader.Want(reader.Run(cli.OK, "revert", "app.>", "--only", fmt.Sprint(n.Revision()), "--dry-run"), `if revision \d+ also changed keys outside app.>, `)
	reader.Want(reader.Run(cli.OK, "revert", "app.other", "--only", fmt.Sprint(n.Revision())), `also changed app.conf, outside app.other; `)
	reader.Want(reader.Run(cli.OK, "history", "app.>", "--stale"), rows)
	reader.Want(reader.Run(cli.OK, "history", "app.>", "--diff", "--json"), `"diff":"@@ .*-listen 80;\\n\+listen 81;\\n"`)
	for _, flag := range []string{"--diff=false", "--diff"} {
		listed := follower.Run(cli.OK, "history", "app.>", flag)
		follower.Want(listed, `you may not read its versions`)
		if strings.Contains(listed, "listen") {
			t.Errorf("a user without get sees old values:\n%s", listed)
		}
	}
}
