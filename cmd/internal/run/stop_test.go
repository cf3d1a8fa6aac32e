package run

import (
	"net"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestStopHoldAndLockWhileConnecting: a signal stops hold and lock while the server is
// unresponsive.
func TestStopHoldAndLockWhileConnecting(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	url := "nats://" + mute.Addr().String()
	hold := clitest.StartReading(t, Hold, nil, url, "k", "v")
	lock := clitest.StartReading(t, Lock, nil, url, "k", "--", "true")
	for range 2 {
		conn, err := mute.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
	}
	hold.Cancel()
	lock.Cancel()
	for name, s := range map[string]*clitest.Command{"hold": hold, "lock": lock} {
		if code, want := s.Wait(), "watchcast "+name+": stopped before a node replied\n"; code != cli.Failed || s.Stderr.String() != want {
			t.Errorf("exit code %d, stderr %q; want %d, %q", code, s.Stderr, cli.Failed, want)
		}
	}
}
