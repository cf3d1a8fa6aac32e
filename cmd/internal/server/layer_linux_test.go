package server

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// onOverlayRoot is a script that runs a program with an overlay as its root. A tmpfs stands in for
// a volume at /volume, and /persistent is another overlay. With RUNTIME=1, it mounts /etc/hosts as
// a container's runtime does.
const onOverlayRoot = `set -e
mount -t tmpfs none . && cd "$PWD"
mkdir -p image/etc image/volume image/persistent upper work lower2 upper2 work2 root
touch hosts image/etc/hosts image/program
mount -t overlay none -o lowerdir=image,upperdir=upper,workdir=work root
mount -t overlay none -o lowerdir=lower2,upperdir=upper2,workdir=work2 root/persistent
mount -t tmpfs none root/volume
mkdir -m 1777 root/tmp
for dir in dev lib lib64 proc usr; do
	if [ -d /$dir ]; then mkdir root/$dir; mount --rbind /$dir root/$dir; fi
done
[ -z "$RUNTIME" ] || mount --bind hosts root/etc/hosts
mount --bind "$1" root/program
shift
GORACE= TMPDIR=/tmp exec unshare --root root /program "$@"`

// TestWarnsAboutDataOutsideAVolume: only data that goes with its container gets the warning, and
// not data on any overlay.
func TestWarnsAboutDataOutsideAVolume(t *testing.T) {
	t.Parallel()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	enter := []string{"unshare", "--map-root-user", "--mount", "sh", "-c", onOverlayRoot, "sh"}
	trial := exec.Command(enter[0], append(enter[1:], "/bin/true")...)
	trial.Dir = t.TempDir()
	if out, err := trial.CombinedOutput(); err != nil {
		t.Skipf("cannot mount an overlay in a user namespace: %v: %s", err, out)
	}
	const container, host = "RUNTIME=1", "RUNTIME="
	for _, c := range []struct {
		where, flags string
		want         bool
	}{
		{container, "", true},
		{container, "--data elsewhere", true},
		{container, "--data /volume/data", false},
		{container, "--data /persistent/data", false},
		{container, "--dev", false},
		{host, "", false},
	} {
		p := clitest.StartAs(t, append(enter, program), []string{c.where}, strings.Fields("--nats 127.0.0.1:0 --http off "+c.flags)...)
		p.AwaitReady()
		p.Kill()
		if warns := strings.Contains(p.Stderr.String(), "is not on a volume"); warns != c.want {
			t.Errorf("with %s and flags %q, stderr is %q; want a warning: %v", c.where, c.flags, p.Stderr, c.want)
		}
	}
}

func TestIsContainer(t *testing.T) {
	t.Parallel()
	const hosts = "/dev/sda1 /etc/hosts ext4 rw 0 0\n"
	for mounts, want := range map[string]bool{
		"overlay / overlay rw 0 0\n" + hosts:                    true,
		"fuse-overlayfs / fuse.fuse-overlayfs rw 0 0\n" + hosts: true,
		"overlay / overlay rw 0 0\ntmpfs /etc/hostname tmpfs\n": true,
		"overlay / overlay rw 0 0\n":                            false,
		"/dev/sda2 / ext4 rw 0 0\n" + hosts:                     false, // a system container keeps its root
		"":                                                      false,
	} {
		if got := isContainer(mounts); got != want {
			t.Errorf("isContainer(%q) = %v, want %v", mounts, got, want)
		}
	}
}
