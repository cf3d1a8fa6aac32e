package tcpsock

import (
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestOnlyTheNetworkCountsAsWaiting uses a paced socket in place of a full link.
func TestOnlyTheNetworkCountsAsWaiting(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	sender, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer sender.Close()
	receiver, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer receiver.Close()
	if StateOf(sender).Waiting {
		t.Error("an idle connection waits")
	}

	go sender.Write(make([]byte, 64<<20))
	wait.Eventually(t, "a connection that is not read has a backlog, but does not wait", func() bool {
		var unsent int
		control(sender, func(fd int) { unsent, _ = unix.IoctlGetInt(fd, unix.SIOCOUTQNSD) })
		return unsent > 0 && !StateOf(sender).Waiting
	})
	LimitRate(sender, 256<<10)
	go io.Copy(io.Discard, receiver)
	wait.Eventually(t, "the paced connection waits", func() bool { return StateOf(sender).Waiting })
	LimitRate(sender, Unlimited)
	wait.Eventually(t, "all data has arrived", func() bool { return StateOf(sender).Acknowledged >= 64<<20 })
}
