package node

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestJoinThroughSilence: the connection on which a joining node has asked for its vote fails silently.
// The node asks again.
func TestJoinThroughSilence(t *testing.T) {
	t.Parallel()
	c := serving(t)
	c.ID, c.Raft = "n1", freeport.Address(t)
	between, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { between.Close() })
	c.RaftAdvertise = between.Addr().String()
	dead := make(chan net.Conn, 1)
	go func() {
		for {
			conn, err := between.Accept()
			if err != nil {
				return
			}
			select {
			case dead <- conn: // the first connection
				continue
			default:
			}
			go func() {
				defer conn.Close()
				to, err := net.Dial("tcp", c.Raft)
				if err != nil {
					return
				}
				defer to.Close()
				go io.Copy(to, conn)
				io.Copy(conn, to)
			}()
		}
	}()
	leader := lead(t, c)
	joining := joiner(t, leader, "n2")
	joining.tuning.ChangeTimeout = time.Second
	join(t, joining)
	awaitMember(t, leader, "n2", true)
	(<-dead).Close()
}
