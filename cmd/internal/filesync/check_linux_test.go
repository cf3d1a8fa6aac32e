package filesync

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/smalldisk"
)

// A deleted file that a rollback recreates has its own ACL again, and does not inherit the
// directory's. Without its ACL, the mask would become the permissions of its group.
func TestRollbackRestoresACL(t *testing.T) {
	t.Parallel()
	const access, none = "system.posix_acl_access", 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2) // u::rw,u:UID:r,g::-,m::r,o::-
	for _, e := range [][3]uint32{{1, 6, none}, {2, 4, uint32(unix.Getuid())}, {4, 0, none}, {16, 4, none}, {32, 0, none}} {
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, e[0]|e[1]<<16), e[2])
	}
	for _, c := range []struct {
		path, attribute string
		want            []byte
	}{{"/secret", access, acl}, {"", "system.posix_acl_default", nil}} {
		n, dir := clitest.StartNode(t), t.TempDir()
		clitest.Put(t, n, "app.a", "1")
		clitest.Put(t, n, "app.secret", "2")
		mustSync(t, n, "app.>", dir, "--mode", "0640")
		if err := unix.Setxattr(dir+c.path, c.attribute, acl, 0); err != nil {
			t.Fatal(err)
		}
		clitest.Delete(t, n, "app.secret")
		if code, output := syncOnce(t, n, "app.>", dir, "--check", "false"); code != cli.Failed || files(t, dir) != "a=1 secret=2 " {
			t.Fatalf("exit code %d: %s; the files are %s", code, output, files(t, dir))
		}
		got := make([]byte, 256)
		size, _ := unix.Getxattr(dir+"/secret", access, got)
		got = got[:max(size, 0)]
		if !bytes.Equal(got, c.want) {
			t.Errorf("with %s, the ACL is %x; want %x", c.attribute, got, c.want)
		}
	}
}

func TestRollbackOnFullDisk(t *testing.T) {
	t.Parallel()
	for target, file := range map[string]string{"/conf/": "/conf/a", "/app.env": "/app.env"} {
		n, dir, good := clitest.StartNode(t), smalldisk.New(t, 1<<20).Dir, strings.Repeat("good", 10_000)
		clitest.Put(t, n, "app.a", good)
		clitest.Put(t, n, "app.b", "1")
		mustSync(t, n, "app.>", dir+target)
		clitest.Put(t, n, "app.a", "typo")
		clitest.Delete(t, n, "app.b")
		_, output := syncOnce(t, n, "app.>", dir+target, "--check", fmt.Sprintf("head -c 2000000 /dev/zero > '%s/log'", dir))
		if !strings.Contains(output, "as it was") || !strings.Contains(clitest.ReadFile(dir+file), good) {
			t.Errorf("%s was not rolled back: %s", target, output)
		}
	}
}

// The server has the old file open, so replacing it frees no space.
func TestNoCheckWithoutRoomForItsRollback(t *testing.T) {
	t.Parallel()
	n, disk, good := clitest.StartNode(t), smalldisk.New(t, 1<<20), strings.Repeat("good", 10*blockSize/4)
	clitest.Put(t, n, "app.a", good)
	mustSync(t, n, "app.>", disk.Dir+"/conf/")
	inUse, err := os.Open(disk.Dir + "/conf/a")
	must(t, err)
	defer inUse.Close()
	clitest.Put(t, n, "app.a", "typo")
	disk.Fill(20 * blockSize) // enough for the undo record and the new file
	code, output := syncOnce(t, n, "app.>", disk.Dir+"/conf/", "--check", "false")
	if code != cli.Failed || !strings.Contains(output, "no space") || clitest.ReadFile(disk.Dir+"/conf/a") != good {
		t.Errorf("exit code %d: %s; the files are %.20s", code, output, files(t, disk.Dir+"/conf"))
	}
	if free := disk.Free(); free < 19*blockSize {
		t.Errorf("%d bytes are free, so the undo record was left behind", free)
	}
}
