package members_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// grownFromSingle returns the configurations of a cluster whose first node has bootstrapped without
// a Raft address.
func grownFromSingle(t *testing.T, size int) []node.Config {
	t.Helper()
	configs := grownConfigs(t, size, clustertest.StrictFirstNode)
	single := configs[0]
	single.Raft = ""
	powerOff(t, clustertest.StartReady(t, single))
	return configs
}

func wantEmptyRejected(t *testing.T, c node.Config) {
	t.Helper()
	mentions := []string{c.DataDir, "not mounted", "--join", "--peers"}
	errstest.OneLine(t, errors.Join(c.Check()...), node.ErrDataDir, mentions...)
	n, err := node.Start(wait.Bounded(t), c)
	errstest.OneLine(t, errors.Join(err, n.Close()), node.ErrDataDir, mentions...)
}

// TestFirstNodeWithoutItsDiskDoesNotStart: after a power cut, the first node of a grown cluster
// starts before the others, and its disk is not mounted.
func TestFirstNodeWithoutItsDiskDoesNotStart(t *testing.T) {
	t.Parallel()
	configs := grownFromSingle(t, 2)
	powerOff(t, growWithKey(t, configs)...)

	unmounted := emptied(t, configs[0])
	wantEmptyRejected(t, unmounted)
	if files, err := os.ReadDir(unmounted.DataDir); err != nil || len(files) > 0 {
		t.Errorf("the mount point contains %v, %v; want nothing", files, err)
	}

	// An unfinished bootstrap leaves files, but no cluster.
	waiting := unmounted
	waiting.Peers = map[string]string{"n1": configs[0].Raft, "n2": configs[1].Raft}
	powerOff(t, clustertest.Start(t, waiting))
	wantEmptyRejected(t, unmounted)

	// A directory that has lost only its identity is not empty.
	if err := os.Remove(filepath.Join(configs[0].DataDir, "identity")); err != nil {
		t.Fatal(err)
	}
	wantServing(t, startAll(t, configs))
}

// TestNodeThatWouldBootstrapAloneAddsNoMember: the joining node learns which flag the first one must
// lose, and joins after that restart.
func TestNodeThatWouldBootstrapAloneAddsNoMember(t *testing.T) {
	t.Parallel()
	backup := backupFile(t, clustertest.StartReady(t, clustertest.SingleInMemory(t)))
	peers := func(c *node.Config) { c.Peers = map[string]string{c.ID: c.Raft} }
	fromBackup := func(c *node.Config) { c.FromBackup = backup }
	for flags, adjust := range map[string]func(*node.Config){
		"--peers":                   peers,
		"--from-backup":             fromBackup,
		"--peers and --from-backup": func(c *node.Config) { peers(c); fromBackup(c) },
	} {
		t.Run(flags, func(t *testing.T) {
			t.Parallel()
			configs := grownConfigs(t, 2, clustertest.StrictFirstNode)
			lone := configs[0]
			adjust(&lone)
			first := clustertest.StartReady(t, lone)
			for _, configs[1].Join = range []string{first.HTTPURL(), lone.Raft} {
				n, err := node.Start(wait.Bounded(t), configs[1])
				errstest.OneLine(t, errors.Join(err, n.Close()), node.ErrJoin, "n1 adds no members", "restart it without "+flags)
			}
			if members := first.Members(); len(members) != 1 {
				t.Errorf("the members are %v; want only n1", members)
			}
			powerOff(t, first)
			if found := lone.Check(); len(found) > 0 {
				t.Errorf("Check of a single node = %v, want no errors", found)
			}
			wantServing(t, growWithKey(t, configs))
			errstest.OneLine(t, errors.Join(lone.Check()...), node.ErrConfig, "second cluster", "restart it without "+flags)
		})
	}
}

// TestInMemoryNodeBootstrapsAndGrows: a node without a disk cannot be restarted with other flags.
func TestInMemoryNodeBootstrapsAndGrows(t *testing.T) {
	t.Parallel()
	wantServing(t, growWithKey(t, grownConfigs(t, 2, clustertest.StrictFirstNode, clustertest.InMemory)))
}

// TestMemberThatWouldBootstrapAloneStarts: release 0.19 let a cluster grow with such flags, and an
// upgrade must not stop it.
func TestMemberThatWouldBootstrapAloneStarts(t *testing.T) {
	t.Parallel()
	configs := grownFromSingle(t, 2)
	powerOff(t, growWithKey(t, configs)...)
	log := &clustertest.Log{}
	configs[0].Peers, configs[0].Logger = map[string]string{"n1": configs[0].Raft}, slog.New(slog.NewTextHandler(log, nil))
	wantServing(t, startAll(t, configs))
	wait.Eventually(t, "n1 logs the remedy", func() bool { return len(log.Lines("restart it without --peers")) > 0 })
}
