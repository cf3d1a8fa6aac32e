package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// newLayer returns the Layer of a node with this identity. failed receives the error that stops the
// node.
func newLayer(t *testing.T, self datadir.Identity, failed *error) *Layer {
	t.Helper()
	log := wait.Logger(t)
	a := NewPeerAuth(PeerAuthOptions{
		Self: datadir.NewIdentityFile(self), Recent: MinRecent, Logger: log,
		Fail: func(err error) { *failed = err }, Closed: func(string, bool) {},
	})
	a.SetCluster(Cluster{
		Members:  func() []raft.Server { return []raft.Server{{ID: "n1"}, {ID: "n2"}, {ID: "n3"}} },
		Leader:   func() string { return "" },
		Restores: func() int { return 0 },
	})
	a.SetIsRunning(func(context.Context, Process) bool { return true })
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	layer := NewLayer(l, LayerOptions{Auth: a})
	t.Cleanup(func() { layer.Close() })
	return layer
}

// connect sends a byte from one node to the other. The connection stays open until the end of the
// test.
func connect(t *testing.T, from, to *Layer) error {
	t.Helper()
	read := make(chan error, 1)
	go func() {
		conn, err := to.Accept()
		if err != nil {
			read <- err
			return
		}
		_, err = io.ReadFull(conn, make([]byte, 1))
		if err != nil {
			conn.Close()
		}
		read <- err
	}()
	conn, err := from.Dial(raft.ServerAddress(to.Addr().String()), wait.Timeout)
	if err == nil {
		_, err = conn.Write([]byte("x"))
	}
	return errors.Join(err, wait.Within(t, "the other end", func() error { return <-read }))
}

// TestWhichPeersAreAccepted checks which nodes may connect, and when a node shuts itself down.
func TestWhichPeersAreAccepted(t *testing.T) {
	t.Parallel()
	node := func(id, directory, cluster string) datadir.Identity {
		return datadir.Identity{Node: id, Directory: directory, Cluster: cluster}
	}
	for _, c := range []struct {
		name    string
		self    datadir.Identity
		others  []datadir.Identity // connect to self, one at a time
		refused []bool
		stops   error // the error with which the last of them stops
		failed  error // the error with which self stops
	}{
		{"members", node("n1", "d1", "A"), []datadir.Identity{node("n2", "d2", "A"), node("n3", "d3", "A"), node("n2", "d2", "A")},
			[]bool{false, false, false}, nil, nil},
		{"a new member", node("n1", "d1", "A"), []datadir.Identity{node("n2", "d2", "")}, []bool{false}, nil, nil},
		{"initial members", node("n1", "d1", ""), []datadir.Identity{node("n2", "d2", ""), node("n3", "d3", "")}, []bool{false, false}, nil, nil},
		{"one node of another cluster", node("n1", "d1", "A"), []datadir.Identity{node("n2", "d2", "A"), node("n3", "d3", "B")}, []bool{false, true}, nil, nil},
		{"a node that comes back with the right directory", node("n1", "d1", "A"), []datadir.Identity{node("n3", "d4", "B"), node("n3", "d3", "A"), node("n2", "d2", "B")},
			[]bool{true, false, true}, nil, nil},
		{"a majority of another cluster", node("n1", "d1", "A"), []datadir.Identity{node("n2", "d2", "B"), node("n3", "d3", "B")}, []bool{true, true}, nil, errs.ErrOtherCluster},
		{"nodes of another cluster that are not members", node("n1", "d1", "A"), []datadir.Identity{node("x2", "d2", "B"), node("x3", "d3", "B"), node("x4", "d4", "B")},
			[]bool{true, true, true}, nil, nil},
		{"one node of another cluster twice", node("n1", "d1", "A"), []datadir.Identity{node("n3", "d3", "B"), node("n3", "d3", "B")}, []bool{true, true}, nil, nil},
		{"a second process with a member's id", node("n1", "d1", "A"), []datadir.Identity{node("n2", "d2", "A"), node("n2", "dx", "A")}, []bool{false, true}, errs.ErrSameID, nil},
		{"a second process with its own id", node("n1", "d1", "A"), []datadir.Identity{node("n1", "dx", "A")}, []bool{true}, errs.ErrSameID, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			var failed, stopped error
			self := newLayer(t, c.self, &failed)
			for i, other := range c.others {
				stopped = nil
				if err := connect(t, newLayer(t, other, &stopped), self); (err != nil) != c.refused[i] {
					t.Errorf("%+v connected with error %v; want refused = %v", other, err, c.refused[i])
				}
			}
			if !errors.Is(failed, c.failed) || (failed != nil) != (c.failed != nil) {
				t.Errorf("the node stopped with %v; want %v", failed, c.failed)
			}
			if !errors.Is(stopped, c.stops) || (stopped != nil) != (c.stops != nil) {
				t.Errorf("the last process stopped with %v; want %v", stopped, c.stops)
			}
		})
	}
}

// TestMemberReplacesSecondProcess: the process at a member's address is the member. If another
// process with the member's ID has connected before, its connections are closed.
func TestMemberReplacesSecondProcess(t *testing.T) {
	t.Parallel()
	var none error
	self := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &none)
	second := newLayer(t, datadir.Identity{Node: "n2", Directory: "dx", Cluster: "A"}, &none)
	member := newLayer(t, datadir.Identity{Node: "n2", Directory: "d2", Cluster: "A"}, &none)
	closed := make(chan error, 1)
	begun := make(chan struct{})
	go func() {
		conn, err := self.Accept()
		if err != nil {
			closed <- err
			return
		}
		io.ReadFull(conn, make([]byte, 1))
		close(begun)
		_, err = io.ReadAll(conn)
		closed <- errors.Join(err, conn.Close())
	}()
	conn, err := second.Dial(raft.ServerAddress(self.Addr().String()), wait.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	wait.Receive(t, "the handler starts", begun)
	if err := connect(t, self, member); err != nil {
		t.Fatalf("connecting to the member: %v", err)
	}
	wait.Within(t, "closing the second process's connection", func() error { return <-closed })
	var stopped error
	again := newLayer(t, datadir.Identity{Node: "n2", Directory: "dx", Cluster: "A"}, &stopped)
	if err := connect(t, again, self); err == nil || !errors.Is(stopped, errs.ErrSameID) {
		t.Errorf("the second process reconnected with error %v and stopped with %v; want it refused", err, stopped)
	}

	// When the member has no connections left, another process may use its ID.
	self.closeAll("n2")
	stopped = nil
	if err := connect(t, again, self); err != nil || stopped != nil {
		t.Errorf("after the member left, the second process connected with error %v and stopped with %v; want neither", err, stopped)
	}
}

// TestReplacedDiskCannotStopTheMember: a replaced node returns with its old disk while the member
// restarts, and connects first. The member is still accepted, and the other process stops.
func TestReplacedDiskCannotStopTheMember(t *testing.T) {
	t.Parallel()
	var none, oldStopped, memberStopped error
	self := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &none)
	cluster := *self.Auth.cluster.Load()
	cluster.Members = func() []raft.Server { return []raft.Server{{ID: "n2", Address: MemberAddress("n2:7000", "new")}} }
	self.Auth.SetCluster(cluster)
	self.Auth.Recent = time.Hour
	old := newLayer(t, datadir.Identity{Node: "n2", Directory: "old", Cluster: "A"}, &oldStopped)
	member := newLayer(t, datadir.Identity{Node: "n2", Directory: "new", Cluster: "A"}, &memberStopped)
	if err := errors.Join(connect(t, old, self), connect(t, member, self), memberStopped); err != nil {
		t.Errorf("connecting the old disk and then the member: %v", err)
	}
	if err := connect(t, old, self); err == nil || !errors.Is(oldStopped, errs.ErrSameID) {
		t.Errorf("the old disk reconnected with error %v and stopped with %v; want it refused", err, oldStopped)
	}
}

// TestExitedProcessCannotStopItsReplacement: a node that waits for its disk has noticed neither that
// n2 has exited, nor that it has rejoined with an empty disk. The new process retries.
func TestExitedProcessCannotStopItsReplacement(t *testing.T) {
	t.Parallel()
	var none, stopped error
	self := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &none)
	self.Auth.Recent = time.Hour
	old := newLayer(t, datadir.Identity{Node: "n2", Directory: "old", Cluster: "A"}, &none)
	if err := connect(t, old, self); err != nil {
		t.Fatal(err)
	}
	replacement := NewLayer(old.listener, LayerOptions{Auth: newLayer(t, datadir.Identity{Node: "n2", Directory: "new", Cluster: "A"}, &stopped).Auth})
	t.Cleanup(func() { replacement.Close() })
	if err := connect(t, replacement, self); err == nil || stopped != nil {
		t.Errorf("the replacement connected with error %v and stopped with %v; want only an error", err, stopped)
	}
	self.closeAll("n2")
	if err := connect(t, replacement, self); err != nil {
		t.Errorf("after the old connections have closed: %v", err)
	}
}

// TestOutdatedConfigurationCannotStopTheLeader: a node that was down while n2's disk was replaced
// lists the old disk until it has caught up. If that disk returns while the new one is the leader,
// nobody stops. Without a leader, the configuration decides again.
func TestOutdatedConfigurationCannotStopTheLeader(t *testing.T) {
	t.Parallel()
	var none, oldStopped, leaderStopped error
	self := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &none)
	leaderless := *self.Auth.cluster.Load()
	leaderless.Members = func() []raft.Server { return []raft.Server{{ID: "n2", Address: MemberAddress("n2:7000", "old")}} }
	led := leaderless
	led.Leader = func() string { return "n2" }
	self.Auth.SetCluster(led)
	self.Auth.Recent = time.Hour
	old := newLayer(t, datadir.Identity{Node: "n2", Directory: "old", Cluster: "A"}, &oldStopped)
	leader := newLayer(t, datadir.Identity{Node: "n2", Directory: "new", Cluster: "A"}, &leaderStopped)
	if err := connect(t, leader, self); err != nil {
		t.Fatal(err)
	}
	if err := connect(t, old, self); err == nil || oldStopped != nil {
		t.Errorf("the listed disk connected with error %v and stopped with %v; want it refused, but running", err, oldStopped)
	}
	if err := errors.Join(connect(t, leader, self), leaderStopped); err != nil {
		t.Errorf("the leader's next connection: %v", err)
	}
	self.Auth.SetCluster(leaderless)
	if err := connect(t, old, self); err != nil {
		t.Errorf("connecting the listed disk without a leader: %v", err)
	}
}

// closeAll closes the connections with a node.
func (s *Layer) closeAll(node string) {
	var found []*streamConn
	s.mu.Lock()
	for c := range s.open {
		if c.peer.Node == node {
			found = append(found, c)
		}
	}
	s.mu.Unlock()
	for _, c := range found {
		c.Close()
	}
}

// TestBadHandshakeDoesNotReachRaft: a connection without a valid handshake does not reach Raft.
func TestBadHandshakeDoesNotReachRaft(t *testing.T) {
	t.Parallel()
	long := append([]byte(HandshakeMagic), 0xff, 0xff)
	for name, bytes := range map[string][]byte{
		"another protocol": []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"),
		"too long":         long,
		"no JSON":          append(binary.BigEndian.AppendUint16([]byte(HandshakeMagic), 3), "abc"...),
		"cut":              append(binary.BigEndian.AppendUint16([]byte(HandshakeMagic), 300), "{}"...),
		"nothing":          nil,
		"another version":  append(binary.BigEndian.AppendUint16([]byte("WCR9"), 44), `{"node":"n2","directory":"d2","cluster":"A"}x`...),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var failed error
			layer := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &failed)
			conn, err := net.Dial("tcp", layer.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			if _, err := conn.Write(bytes); err != nil {
				t.Fatal(err)
			}
			conn.(*net.TCPConn).CloseWrite()
			accepted, err := layer.Accept()
			if err != nil {
				t.Fatal(err)
			}
			if n, err := accepted.Read(make([]byte, 1)); n != 0 || err != io.EOF {
				t.Errorf("Raft reads %d bytes and %v; want 0 and EOF", n, err)
			}
			if failed != nil {
				t.Errorf("the node stopped with %v, want it running", failed)
			}
			accepted.Close()
			conn.Close()
		})
	}
	// A peer that sends nothing does not delay other connections.
	var failed error
	layer := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &failed)
	silent, err := net.Dial("tcp", layer.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	if _, err := layer.Accept(); err != nil {
		t.Fatal(err)
	}
	if err := connect(t, newLayer(t, datadir.Identity{Node: "n2", Directory: "d2", Cluster: "A"}, &failed), layer); err != nil {
		t.Errorf("connect while another connection is silent: %v", err)
	}
}

// TestDropOtherClusters: when a node learns the ID of its cluster, it closes the connections with
// nodes of other clusters, and no others.
func TestDropOtherClusters(t *testing.T) {
	t.Parallel()
	var none error
	self := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1"}, &none)
	accepted := make(map[string]net.Conn)
	for _, other := range []datadir.Identity{
		{Node: "n2", Directory: "d2", Cluster: "A"},
		{Node: "n3", Directory: "d3", Cluster: "B"},
		{Node: "n4", Directory: "d4", Cluster: ""},
	} {
		conn, err := net.Dial("tcp", self.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if err := (handshake{Process: Process{Identity: other}}).send(conn); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Write([]byte("xy")); err != nil {
			t.Fatal(err)
		}
		if accepted[other.Node], err = self.Accept(); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(accepted[other.Node], make([]byte, 1)); err != nil {
			t.Fatalf("%s is refused: %v", other.Node, err)
		}
	}
	self.Auth.DropOtherClusters(self, "A")
	for node, conn := range accepted {
		if _, err := io.ReadFull(conn, make([]byte, 1)); (err != nil) != (node == "n3") {
			t.Errorf("read from %s = %v, want an error only for n3", node, err)
		}
		conn.Close()
	}
}

// TestPeerExitIsDetected: a peer's process counts as exited once it has closed its last connection,
// but not if this end closed it.
func TestPeerExitIsDetected(t *testing.T) {
	t.Parallel()
	var none error
	self := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &none)
	var left []string
	self.Auth.Closed = func(id string, last bool) {
		if last {
			left = append(left, id)
		}
	}
	peers := make(map[string]*Layer)
	for _, id := range []string{"n2", "n3"} {
		peers[id] = newLayer(t, datadir.Identity{Node: id, Directory: "d" + id, Cluster: "A"}, &none)
	}
	type ends struct{ here, there net.Conn }
	dial := func(id string) (e ends) {
		t.Helper()
		accepted := make(chan net.Conn, 1)
		go func() {
			conn, err := peers[id].Accept()
			if err == nil {
				_, err = io.ReadFull(conn, make([]byte, 1)) // the handshake, and the byte after it
			}
			if err != nil {
				t.Error(err)
			}
			accepted <- conn
		}()
		var err error
		if e.here, err = self.Dial(raft.ServerAddress(peers[id].Addr().String()), wait.Timeout); err != nil {
			t.Fatal(err)
		}
		if _, err := e.here.Write([]byte("x")); err != nil {
			t.Fatal(err)
		}
		e.there = wait.Receive(t, "the listener accepts the connection", accepted)
		if !self.Auth.Connected(id) {
			t.Fatalf("%s is not connected", id)
		}
		return e
	}
	closed := func(e ends, want ...string) {
		t.Helper()
		e.here.Close()
		if !slices.Equal(left, want) {
			t.Fatalf("stopped processes: %v, want %v", left, want)
		}
	}
	ended := func(e ends, want ...string) {
		t.Helper()
		e.there.Close()
		if _, err := e.here.Read(make([]byte, 1)); err == nil {
			t.Fatal("the connection is open after the other end was closed")
		}
		closed(e, want...)
	}
	first, second, other := dial("n2"), dial("n2"), dial("n3")
	ended(first)
	ended(second, "n2")
	closed(second, "n2") // again
	if self.Auth.Connected("n2") || !self.Auth.Connected("n3") {
		t.Error("want n3 connected and n2 disconnected")
	}
	third := dial("n2")
	if err := third.here.SetReadDeadline(time.Now()); err != nil {
		t.Fatal(err)
	}
	if _, err := third.here.Read(make([]byte, 1)); err == nil {
		t.Fatal("a byte arrived that was not sent")
	}
	closed(third, "n2") // the peer was only silent
	ended(dial("n2"), "n2", "n2")
	ended(other, "n2", "n2", "n3")
}

// TestCopyIsRefused: two processes run on copies of the same data directory. If the member is found
// elsewhere, the incoming process is refused and told the member's address. Otherwise it is the
// member, restarted or moved, so it is accepted and any old connections that are still open are
// closed.
func TestCopyIsRefused(t *testing.T) {
	t.Parallel()
	const member = "10.0.0.2:7000"
	var failed error
	self := newLayer(t, datadir.Identity{Node: "n1", Directory: "d1", Cluster: "A"}, &failed)
	found := "" // where the member is found
	asked := 0
	self.Auth.SetFindOther(func(_ context.Context, p Process) string {
		asked++
		if p.Node != "n2" || p.Directory != "d2" || p.Run == "" || !Dialable(p.At) {
			t.Errorf("unexpected peer in the lookup: %+v", p)
		}
		return found
	})
	same := datadir.Identity{Node: "n2", Directory: "d2", Cluster: "A"}
	closed := make(chan error, 1)
	begun := make(chan struct{})
	go func() {
		conn, err := self.Accept()
		if err != nil {
			closed <- err
			return
		}
		io.ReadFull(conn, make([]byte, 1))
		close(begun)
		_, err = io.ReadAll(conn)
		closed <- errors.Join(err, conn.Close())
	}()
	conn, err := newLayer(t, same, &failed).Dial(raft.ServerAddress(self.Addr().String()), wait.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	wait.Receive(t, "the handler starts", begun)

	found = member
	for range 2 {
		var stopped error
		if err := connect(t, newLayer(t, same, &stopped), self); err == nil || !errors.Is(stopped, errs.ErrSameID) ||
			!strings.Contains(stopped.Error(), member) {
			t.Errorf("the copy connected with error %v and stopped with %v; want it refused with the member's address", err, stopped)
		}
	}
	found = ""
	again := newLayer(t, same, &failed)
	for range 2 {
		if err := connect(t, again, self); err != nil {
			t.Errorf("the restarted node is refused: %v", err)
		}
	}
	wait.Within(t, "closing the old connection", func() error { return <-closed })
	if failed != nil || asked != 4 {
		t.Errorf("node error = %v and member lookups = %d; want no error and 4", failed, asked)
	}
}

// TestCopyCheckIsCached: each process is checked only once. If a member's old host is unreachable,
// only the member's first connection waits for the timeout.
func TestCopyCheckIsCached(t *testing.T) {
	t.Parallel()
	a := NewPeerAuth(PeerAuthOptions{
		Self: datadir.NewIdentityFile(datadir.Identity{Node: "n1"}), Recent: MinRecent, Logger: wait.Logger(t),
		Fail: func(err error) { t.Error(err) }, Closed: func(string, bool) {},
	})
	asked := 0
	a.SetFindOther(func(_ context.Context, p Process) string {
		asked++
		return map[string]string{"copy": "10.0.0.7:7000"}[p.Run]
	})
	for _, c := range []struct {
		run, other string
		asked      int
	}{{"member", "", 1}, {"member", "", 1}, {"copy", "10.0.0.7:7000", 2}, {"copy", "10.0.0.7:7000", 2}, {"member", "", 3}} {
		if other := a.otherProcess(Process{Identity: datadir.Identity{Node: "n2"}, Run: c.run}); other != c.other || asked != c.asked {
			t.Errorf("process %q: found the other process at %q after %d queries; want %q, %d", c.run, other, asked, c.other, c.asked)
		}
	}
}
