//go:build unix

package run

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// --wait 0 takes a free lock, and skips the job with its own exit code if the lock is held. The job
// gets a fencing token.
func TestLockWithoutWaiting(t *testing.T) {
	n := clitest.StartNode(t)
	first := clitest.StartReading(t, Lock, nil, n.NATSURL(), "jobs", "--wait", "0", "--ttl", "1h", "--",
		"sh", "-c", `echo "$WATCHCAST_LOCK_KEY $WATCHCAST_LOCK_REVISION"; exec sleep 1000`)
	first.Await("the job starts", func() bool { return strings.HasSuffix(first.Stdout.String(), "\n") })
	var key string
	var revision uint64
	if _, err := fmt.Sscan(first.Stdout.String(), &key, &revision); err != nil {
		t.Fatalf("the job printed %q: %v", first.Stdout, err)
	}
	host, _ := os.Hostname()
	self := fmt.Sprintf("pid %d on %s", os.Getpid(), host)
	if e, err := n.Get(t.Context(), key); err != nil || e.Revision != revision || string(e.Value) != self {
		t.Errorf("%s is %+v, %v; want %q at revision %d", key, e, err, self, revision)
	}
	for wait, want := range map[string]int{"0": cli.LockHeld, "0s": cli.LockHeld, "100ms": cli.Failed} {
		second := clitest.StartReading(t, Lock, nil, n.NATSURL(), "jobs", "--wait", wait, "--", "echo", "ran")
		code := second.Wait()
		if code != want || second.Stdout.String() != "" || want == cli.LockHeld && !strings.Contains(second.Stderr.String(), "jobs is held by "+self) {
			t.Errorf("--wait %s: exit code %d, want %d: %s%s", wait, code, want, second.Stdout, second.Stderr)
		}
	}
	first.Cancel()
	first.Wait()
}
