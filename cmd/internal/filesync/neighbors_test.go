//go:build unix

package filesync

import (
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// Each file passes the check next to the other's old content, but the two fail together.
func TestCheckSeesANeighborThatChangedDuringIt(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "p.port", "9")
	clitest.Put(t, n, "q.port", "9")
	const unique = `test -z "$(cat "$(dirname {})"/*.env | sort | uniq -d)"`
	for _, exists := range []bool{false, true} {
		dir, signals := t.TempDir(), t.TempDir()
		if exists {
			clitest.WriteFile(t, dir+"/q.env", "PORT=2\n")
		}
		slow := fmt.Sprintf("%s || exit 1; cd '%s'; echo yes > read; until test -e pass; do sleep 0.02; done", unique, signals)
		p := startSync(t, n.NATSURL(), "p.>", dir+"/p.env", "--once", "--check", slow, "--command-timeout", "1h")
		p.Await("the check has read the files", func() bool { return clitest.ReadFile(signals+"/read") == "yes\n" })
		if q := startSync(t, n.NATSURL(), "q.>", dir+"/q.env", "--once", "--check", unique); q.Wait() != 0 {
			t.Errorf("the first file is rejected: %s", q.Stderr)
		}
		clitest.WriteFile(t, signals+"/pass", "")
		if code := p.Wait(); code == 0 || !isMissing(dir+"/p.env") {
			t.Errorf("exit code %d, and p.env contains %q; want a rejection: %s", code, clitest.ReadFile(dir+"/p.env"), p.Stderr)
		}
	}
}

// The last of the hung runs starts with the directory's lock, and must release it.
func TestHungRepeatOfACheckDoesNotBlockANeighbor(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "db.pool", "1")
	dir, signals := t.TempDir(), t.TempDir()
	clitest.WriteFile(t, dir+"/web.env", "RUN=0\n")
	check := fmt.Sprintf(`cd '%s'; . "$(dirname {})/web.env"; echo $RUN > seen; until test -e pass$RUN; do sleep 0.02; done`, signals)
	db := startSync(t, n.NATSURL(), "db.>", dir+"/db.env", "--once", "--check", check, "--command-timeout", "1h")
	for run := 0; run <= unlockedChecks+1; run++ {
		db.Await("the check reads the current neighbor", func() bool { return clitest.ReadFile(signals+"/seen") == fmt.Sprintln(run) })
		if run <= unlockedChecks {
			clitest.Put(t, n, "web.run", fmt.Sprint(run+1))
			if web := startSync(t, n.NATSURL(), "web.>", dir+"/web.env", "--once"); web.Wait() != 0 {
				t.Errorf("the neighbor is not written: %s", web.Stderr)
			}
		}
		clitest.WriteFile(t, fmt.Sprint(signals, "/pass", run), "")
	}
	if code := db.Wait(); code != 0 {
		t.Errorf("exit code %d: %s", code, db.Stderr)
	}
}

// The neighbor changes during every run of the check, which fails at the twentieth.
func TestBusyNeighborDoesNotStarveAnUpdate(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "db.pool", "1")
	for change, repeats := range map[string]bool{"echo >> busy": false, "cp busy new; echo >> new; mv new busy": true} {
		dir := t.TempDir()
		clitest.WriteFile(t, dir+"/busy", "")
		check := fmt.Sprintf("cd '%s'; %s; test -s {} && test $(wc -l < busy) -lt 20", dir, change)
		s := startSync(t, n.NATSURL(), "db.>", dir+"/db.env", "--once", "--check", check)
		code := s.Wait()
		if runs := strings.Count(clitest.ReadFile(dir+"/busy"), "\n"); code != 0 || runs > 1 && !repeats {
			t.Errorf("%s: exit code %d after %d checks: %s", change, code, runs, s.Stderr)
		}
	}
}
