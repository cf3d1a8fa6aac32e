package server

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestWarnsAboutDataOutsideAVolume: an overlay stands in for a container's image, and a tmpfs for
// its volume.
func TestWarnsAboutDataOutsideAVolume(t *testing.T) {
	t.Parallel()
	const container = `mount -t tmpfs none . && cd "$PWD" && mkdir -p image/volume upper work root &&
		mount -t overlay none -o lowerdir=image,upperdir=upper,workdir=work root && cd root && mount -t tmpfs none volume && exec "$@"`
	enter := []string{"unshare", "--map-root-user", "--mount", "sh", "-c", container, "sh"}
	trial := exec.Command(enter[0], append(enter[1:], "true")...)
	trial.Dir = t.TempDir()
	if out, err := trial.CombinedOutput(); err != nil {
		t.Skipf("cannot mount an overlay in a user namespace: %v: %s", err, out)
	}
	for flags, want := range map[string]bool{"": true, "--data elsewhere": true, "--data volume/data": false, "--dev": false} {
		p := clitest.StartAs(t, append(enter, os.Args[0]), nil, strings.Fields("--nats 127.0.0.1:0 --http off "+flags)...)
		p.AwaitReady()
		p.Kill()
		if warns := strings.Contains(p.Stderr.String(), "is not on a volume"); warns != want {
			t.Errorf("with flags %q, stderr is %q; want a warning: %v", flags, p.Stderr, want)
		}
	}
}
