package admin

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/admin/archive"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// restoreKey runs restore --only KEY against n, and returns its exit code and output.
func restoreKey(t *testing.T, n *node.Node, overNATS bool, file, key string) (int, string) {
	f := &restoreFlags{File: file, httpFlags: httpFlags{HTTP: n.HTTPURL()}}
	f.Only = &key
	if overNATS {
		f.HTTP, f.overNATS, f.natsArgs = node.Off, true, []string{"--server", n.NATSURL()}
	}
	var out strings.Builder
	return f.restoreOnly(t.Context(), "restore", &out, &out), out.String()
}

// backUpGrant returns a backup of n in which the key grant has a TTL.
func backUpGrant(t *testing.T, n *node.Node, ttl time.Duration) []byte {
	t.Helper()
	if _, err := n.Put(t.Context(), "grant", []byte("v"), node.TTL(ttl)); err != nil {
		t.Fatal(err)
	}
	b := backupFlags{File: filepath.Join(t.TempDir(), "state.backup"), httpFlags: httpFlags{HTTP: n.HTTPURL()}}
	if _, _, err := b.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	return []byte(clitest.ReadFile(b.File))
}

// TestCopiedBackupRevivesNoExpiredKey: the copy's modification time is after the key has expired.
func TestCopiedBackupRevivesNoExpiredKey(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	var file string
	for ttl, saved := time.Second, false; !saved; ttl *= 2 { // on a busy host, the key can expire before the backup
		file = clitest.TempFile(t, "copy.backup", string(backUpGrant(t, n, ttl)))
		wanted, _, err := (&restoreFlags{File: file, onlyFlags: onlyFlags{Only: new("grant")}}).readMatchingKeys()
		if err != nil {
			t.Fatal(err)
		}
		saved = len(wanted) == 1
	}
	wait.Eventually(t, "the key expires", func() bool { return n.Status().Keys == 0 })
	for _, overNATS := range []bool{false, true} {
		if err := os.Chtimes(file, time.Now(), time.Now()); err != nil {
			t.Fatal(err)
		}
		if code, out := restoreKey(t, n, overNATS, file, "grant"); code != cli.NotFound || !strings.Contains(out, "grant has expired") {
			t.Errorf("over NATS %v: exit code %d, printed %q", overNATS, code, out)
		}
	}
}

// TestAgeOfBackup: it comes from the cluster's clock, or else from the file's name. Without either,
// a key with a TTL is rejected.
func TestAgeOfBackup(t *testing.T) {
	t.Parallel()
	began := time.Now()
	own, other := nodetest.Start(t), nodetest.Start(t)
	earlier := backUpGrant(t, own, time.Hour)
	full := restoreFlags{File: clitest.TempFile(t, "state.backup", string(earlier)), httpFlags: httpFlags{HTTP: own.HTTPURL()}}
	if _, err := full.run(t.Context(), nil); err != nil { // starts a new epoch
		t.Fatal(err)
	}
	current := backUpGrant(t, own, time.Hour)
	clitest.Delete(t, own, "grant")
	aged := func(age time.Duration) string { return archive.New("6b3f1c2e", 1, began.Add(-age)).Name() }
	for _, c := range []struct {
		name   string
		target *node.Node
		backup []byte
		file   string
		code   int
		ttl    time.Duration
	}{
		{"same epoch", own, current, "state.backup", cli.OK, time.Hour},
		{"same epoch, whatever the name says", own, current, aged(2 * time.Hour), cli.OK, time.Hour},
		{"earlier epoch", own, earlier, "state.backup", cli.Usage, 0},
		{"earlier epoch, dated", own, earlier, aged(40 * time.Minute), cli.OK, 20 * time.Minute},
		{"another cluster", other, earlier, "state.backup", cli.Usage, 0},
		{"another cluster, dated", other, earlier, aged(40 * time.Minute), cli.OK, 20 * time.Minute},
		{"another cluster, expired", other, earlier, aged(2 * time.Hour), cli.NotFound, 0},
	} {
		for _, overNATS := range []bool{false, true} {
			code, out := restoreKey(t, c.target, overNATS, clitest.TempFile(t, c.file, string(c.backup)), "grant")
			e, err := c.target.Get(t.Context(), "grant")
			if code != c.code || (err != nil) != (c.ttl == 0) {
				t.Fatalf("%s, over NATS %v: exit code %d, printed %q, and get returned %v; want %d", c.name, overNATS, code, out, err, c.code)
			}
			if c.ttl == 0 {
				continue
			}
			const slack = 2 * time.Second // a name has whole seconds
			if ttl, _ := c.target.Remaining(e); (ttl - c.ttl).Abs() > time.Since(began)+slack {
				t.Errorf("%s, over NATS %v: the TTL is %v; want %v", c.name, overNATS, ttl, c.ttl)
			}
			clitest.Delete(t, c.target, "grant")
		}
	}
}
