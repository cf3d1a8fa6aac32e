package storage_test

import (
	"errors"
	"io/fs"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestPortInUse: a node whose address is in use is refused with the name of the field. It leaves
// nothing running or locked, and starts at once on a free address.
func TestPortInUse(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		field string
		set   func(c *node.Config, addr string)
	}{
		{"NATS", func(c *node.Config, addr string) { c.NATS = addr }},
		{"HTTP", func(c *node.Config, addr string) { c.HTTP = addr }},
		{"Routes", func(c *node.Config, addr string) { c.Routes, c.ClusterSecret = addr, "long enough" }},
		{"Raft", func(c *node.Config, addr string) { c.Raft = addr }},
	} {
		t.Run(c.field, func(t *testing.T) {
			t.Parallel()
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			config := clustertest.Single(t)
			c.set(&config, l.Addr().String())
			for range 2 {
				_, err = node.Start(wait.Bounded(t), config)
				errstest.OneLine(t, err, node.ErrListen, c.field, l.Addr().String())
			}
			c.set(&config, freeport.Address(t))
			n := clustertest.StartReady(t, config)
			revision := clustertest.Put(t, n, "k", "v")
			clustertest.WantValue(t, n, "k", "v", revision)
		})
	}
}

// TestAddressOfAnotherMachine: an address that this machine does not have is refused.
func TestAddressOfAnotherMachine(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.NATS, config.Insecure = "192.0.2.1:4222", true
	_, err := node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrListen, "NATS", "192.0.2.1:4222")
}

// TestNoFileLeft: if no open file is left for the log's next segment, the error advises to raise the
// limit, not to check the disk.
func TestNoFileLeft(t *testing.T) {
	err := (&datadir.Dir{Path: "d"}).WriteFailed(&fs.PathError{Op: "open", Path: "d/raft/1.wal", Err: syscall.EMFILE})
	if want := "too many open files; raise the open-file limit (ulimit -n)"; !errors.Is(err, node.ErrStorage) || !strings.Contains(err.Error(), want) {
		t.Errorf("%v; want %q", err, want)
	}
}
