package smalldisk

import (
	"os"
	"testing"
)

// TestMakeRoom checks that the space is free when MakeRoom returns, even if another process has
// the file open. That happens when another test starts a process: it keeps all open files until
// it executes its own program.
func TestMakeRoom(t *testing.T) {
	t.Parallel()
	const mib = 1 << 20
	disk := New(t, 8*mib)
	disk.Fill(mib)
	f, err := os.Open(disk.ballast())
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	disk.MakeRoom()
	if free := disk.Free(); free < 7*mib {
		t.Errorf("%d bytes are free; want nearly all of %d", free, 8*mib)
	}
}
