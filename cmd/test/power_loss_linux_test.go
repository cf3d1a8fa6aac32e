//go:build degraded

package test

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

var (
	powerCuts = flag.Int("power.cuts", 3, "number of power cuts in TestPowerLoss")
	powerSeed = flag.Uint64("power.seed", 1, "seed of TestPowerLoss")
	powerXFS  = flag.Bool("power.xfs", false, "use XFS instead of ext4; needs mkfs.xfs")
)

func system(t *testing.T, command ...string) {
	t.Helper()
	if out, err := proctest.CombinedOutput(exec.Command(command[0], command[1:]...)); err != nil {
		t.Fatalf("%q: %v: %s", command, err, out)
	}
}

// volume is a journaled file system on a loop device. It needs root.
type volume struct{ image, dir string }

func newVolume(t *testing.T, pool, dir string) volume {
	t.Helper()
	v := volume{filepath.Join(pool, "image"), dir}
	if *powerXFS {
		system(t, "mkfs.xfs", "-q", "-d", "file,size=400m,name="+v.image)
	} else {
		system(t, "mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0", v.image, "400M")
	}
	system(t, "mount", "-o", "loop", v.image, v.dir)
	t.Cleanup(func() { system(t, "umount", "--lazy", v.dir) })
	return v
}

// losePower kills the node on the volume, and discards everything that was not synced.
func (v volume) losePower(t *testing.T, p *clitest.Process) {
	t.Helper()
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, which is also XFS_IOC_GOINGDOWN
	p.Kill()
	dir, err := os.Open(v.dir)
	if err == nil {
		err = errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush), dir.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	system(t, "umount", v.dir)
	system(t, "mount", "-o", "loop", v.image, v.dir)
}

// TestPowerLoss cuts the power of a node that still waits for its peers, and then repeatedly of all
// nodes, during writes and snapshots. They restart unaided, with every acknowledged write.
func TestPowerLoss(t *testing.T) {
	t.Logf("-power.seed %d", *powerSeed)
	random := rand.New(rand.NewPCG(*powerSeed, 0))
	c := clitest.NewCluster(t, 3, nil)
	var volumes []volume
	for i, dir := range c.Dirs {
		volumes = append(volumes, newVolume(t, t.TempDir(), dir))
		c.Args[i] = append(c.Args[i], "--max-log-bytes", "1MiB")
	}
	first := clitest.StartProcess(t, c.Env, c.Args[0]...)
	first.AwaitStderr("waiting")
	volumes[0].losePower(t, first)

	start := func() {
		for i := range c.Nodes {
			c.Nodes[i] = clitest.StartProcess(t, c.Env, c.Args[i]...)
		}
		for _, p := range c.Nodes {
			p.AwaitReady()
		}
	}
	start()
	acknowledged := make(map[string]uint64)
	for cut := range *powerCuts {
		conn := c.Dial()
		size := []int{50 << 10, 10 << 10}[cut%2] // the log zeroes blocks only ahead of small writes
		var ballast sync.WaitGroup
		ballast.Go(func() {
			for !conn.IsClosed() {
				_, _ = clitest.TryPut(conn, "ballast", strings.Repeat("x", size)) // the cut interrupts it
			}
		})
		maps.Copy(acknowledged, clitest.PutSome(t, conn, fmt.Sprint("cut", cut), 1+random.IntN(300)))
		for _, p := range c.Nodes {
			p.Signal(os.Kill)
		}
		conn.Close()
		ballast.Wait()
		for i, v := range volumes {
			v.losePower(t, c.Nodes[i])
		}
		start()
	}
	c.WantAll(acknowledged)
}

// TestRestartAfterFailedSync: a thinly provisioned volume briefly runs out of space, and Linux
// keeps the pages of the failed write in its cache. The restarted node must not append after them.
func TestRestartAfterFailedSync(t *testing.T) {
	pool := t.TempDir()
	system(t, "mount", "-t", "tmpfs", "-o", "size=410m", "pool", pool)
	t.Cleanup(func() { system(t, "umount", "--lazy", pool) })
	c := clitest.NewCluster(t, 1, nil)
	v := newVolume(t, pool, c.Dirs[0])
	system(t, "fallocate", "-l", "400M", v.image)
	system(t, "fstrim", v.dir) // only the journal and the metadata stay allocated
	c.Restart(0)
	conn := c.Dial()
	acknowledged := clitest.PutSome(t, conn, "before", 5)

	// A loop device hides an error in the middle of a request, so the failing write has to start a
	// block. The padding is large, so that the log has not zeroed that block yet, which would
	// allocate it.
	length := func() int {
		data, err := os.ReadFile(filepath.Join(v.dir, "raft", "00000000000000000001-0000000000000000.wal"))
		if err != nil {
			t.Fatal(err)
		}
		return (len(strings.TrimRight(string(data[:1<<20]), "\x00")) + 7) &^ 7
	}
	for end, overhead := length(), 0; end%4096 != 0; {
		size := 20480 - end%4096 - overhead
		putKey(t, conn, "padding", strings.Repeat("x", size))
		grown := length()
		end, overhead = grown, grown-end-size
	}
	system(t, "sync", "-f", v.dir)
	filler := filepath.Join(pool, "filler")
	system(t, "sh", "-c", `! cat /dev/zero >"$0"`, filler)
	if _, err := clitest.TryPut(conn, "failed", strings.Repeat("x", 5000)); err == nil {
		t.Fatal("a write succeeded on the exhausted volume")
	}
	wait.Eventually(t, "the node exits", c.Nodes[0].Exited)
	system(t, "rm", filler)

	c.Restart(0)
	maps.Copy(acknowledged, clitest.PutSome(t, conn, "after", 20))
	v.losePower(t, c.Nodes[0])
	c.Restart(0)
	c.WantAll(acknowledged)
}

// TestDirectoriesAreSynced traces a node's syncs. Power cuts on ext4 do not reveal most missing
// syncs of a directory, because it stores a new file's name with its content. Other file systems
// need not.
func TestDirectoriesAreSynced(t *testing.T) {
	data, trace := filepath.Join(t.TempDir(), "parent", "data"), filepath.Join(t.TempDir(), "trace")
	start := func() *clitest.Process {
		strace := []string{"strace", "-D", "-f", "-y", "-o", trace, "-e", "trace=fsync,fdatasync", os.Args[0]}
		p := clitest.StartAs(t, strace, nil, clitest.NodeArgs(data, "--max-log-bytes", "1MiB")...)
		p.AwaitReady()
		return p
	}
	wantInARow := func(suffixes ...string) {
		t.Helper()
		wait.Eventually(t, fmt.Sprintf("the node syncs %q in a row", suffixes), func() bool {
			var paths strings.Builder
			for _, call := range regexp.MustCompile(`sync\(\d+<(.*?)>`).FindAllStringSubmatch(clitest.ReadFile(trace), -1) {
				fmt.Fprintln(&paths, call[1])
			}
			return regexp.MustCompile(strings.Join(suffixes, `\n.*`) + `\n`).MatchString(paths.String())
		})
	}
	p := start()
	wantInARow("/parent")
	wantInARow("/wal-meta.db", "/raft") // a new segment, before its first entry
	conn := clitest.Dial(t, p.NATSURL())
	for range 2 {
		putKey(t, conn, "k", strings.Repeat("x", 600<<10))
	}
	wantInARow(`/snapshots/[^/]*\.tmp`, "/data")
	wantInARow("/snapshots") // the snapshot is complete
	if !regexp.MustCompile(`fdatasync\(\d+<[^>]*\.wal>`).MatchString(clitest.ReadFile(trace)) {
		t.Error("no segment was synced with fdatasync, so each write waits for the journal")
	}
	p.Stop()

	start()
	wantInARow("/snapshots")
	wantInARow(`\.wal`, "/raft")
}
