package test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestBackupInterrupted: if the connection breaks or the command exits early, no file has the
// backup's name. Only a killed command leaves a file behind, and its name ends in .part.
func TestBackupInterrupted(t *testing.T) {
	t.Parallel()
	n := clitest.StartProcess(t, nil, clitest.NodeArgs(t.TempDir())...)
	conn := clitest.Dial(t, n.NATSURL())
	n.AwaitReady()
	for i := range 8 {
		putKey(t, conn, fmt.Sprint(i), strings.Repeat("v", 1<<20-8<<10))
	}
	addr := n.HTTPAddr()
	const half = 4 << 20
	begin := func(t *testing.T) (p *clitest.Process, via *faultnet.Link, dir string) {
		dir = t.TempDir()
		via = faultnet.NewLink(t, addr)
		via.StallAfter(faultnet.ToClient, half)
		p = clitest.StartProcess(t, nil, "backup", filepath.Join(dir, "out"), "--http", via.Addr())
		wait.Eventually(t, "half of the backup arrives", func() bool {
			files, err := os.ReadDir(dir)
			return err == nil && len(files) > 0 && via.Held(faultnet.ToClient) > 0
		})
		return p, via, dir
	}
	t.Run("connection", func(t *testing.T) {
		p, via, dir := begin(t)
		via.Cut()
		if code, said := p.Wait(), p.Stderr.String(); code != cli.Failed || !regexp.MustCompile(`^node backup: the backup was interrupted after \d+ bytes: .*\n$`).MatchString(said) {
			t.Errorf("exit code %d, stderr %q; want a failure that reports the interruption", code, said)
		}
		wantFiles(t, dir)
	})
	t.Run("stopped", func(t *testing.T) {
		p, _, dir := begin(t)
		p.Signal(syscall.SIGTERM)
		if code, said := p.Wait(), p.Stderr.String(); code != cli.Failed || said != "node backup: interrupted; nothing was written\n" {
			t.Errorf("exit code %d, stderr %q; want a failure that reports that nothing was written", code, said)
		}
		wantFiles(t, dir)
	})
	t.Run("killed", func(t *testing.T) {
		p, _, dir := begin(t)
		p.Kill()
		left, err := os.ReadDir(dir)
		if err != nil || len(left) != 1 || !regexp.MustCompile(`^\.out\.\d+\.part$`).MatchString(left[0].Name()) {
			t.Errorf("files left: %v, %v; want one .part", left, err)
		}
		if code, _, wrong := clitest.Run(t, "backup", filepath.Join(dir, "out"), "--http", addr); code != cli.OK {
			t.Errorf("the next backup: exit code %d, stderr %q", code, wrong)
		}
	})
}
