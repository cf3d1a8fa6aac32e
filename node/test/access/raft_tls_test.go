package access_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// raftNode starts a single node with a Raft port and these files.
func raftNode(t *testing.T, files node.RaftTLS, log *clustertest.Log) *node.Node {
	t.Helper()
	c := clustertest.Single(t)
	c.Raft, c.RaftTLS = freeport.Address(t), files
	c.Peers = map[string]string{node.DefaultID: c.Raft}
	if log != nil {
		c.Logger = slog.New(slog.NewTextHandler(log, nil))
	}
	return clustertest.StartReady(t, c)
}

// secureTransport returns a Raft transport on its own port, without encryption if secure is nil.
func secureTransport(t *testing.T, secure *transport.TLS) *raft.NetworkTransport {
	t.Helper()
	port, err := transport.Listen("127.0.0.1:0", secure, nil, transport.NewConnLimit("Raft", 256, wait.Logger(t)))
	if err != nil {
		t.Fatal(err)
	}
	port.Raft.Open()
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: transport.NewLayer(port.Raft, transport.LayerOptions{TLS: secure, Auth: clustertest.NewPeerAuthFor(t, port.Addr().String())}), MaxPool: 1, Timeout: wait.Timeout, Logger: hclog.NewNullLogger(),
	})
	t.Cleanup(func() { transport.Close(); port.Close() })
	return transport
}

// askVote requests a vote from another node, using these files. The error is for a failed request,
// not for a denied vote.
func askVote(t *testing.T, files *node.RaftTLS, addr string) error {
	t.Helper()
	var secure *transport.TLS
	if files != nil {
		var err error
		if secure, err = transport.NewTLS(transport.TLSFiles(*files), "", wait.Logger(t)); err != nil {
			t.Fatal(err)
		}
	}
	transport := secureTransport(t, secure)
	var reply raft.RequestVoteResponse
	return transport.RequestVote("", raft.ServerAddress(addr), &raft.RequestVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3}}, &reply)
}

// TestRaftTLSRefusesInvalidCertificates: a connection without a valid certificate gets no response
// on the Raft port. The node logs the reason once per period.
func TestRaftTLSRefusesInvalidCertificates(t *testing.T) {
	t.Parallel()
	ours, theirs := clustertest.NewAuthority(t), clustertest.NewAuthority(t)
	good := ours.Issue()
	vote := func(files *node.RaftTLS) func(*testing.T, string) error {
		return func(t *testing.T, addr string) error { return askVote(t, files, addr) }
	}
	// A node would not start with these files, so a plain TLS client presents them.
	present := func(files *node.RaftTLS, maxVersion uint16) func(*testing.T, string) error {
		config := &tls.Config{InsecureSkipVerify: true, MaxVersion: maxVersion}
		if files != nil {
			pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
			if err != nil {
				t.Fatal(err)
			}
			config.Certificates = []tls.Certificate{pair}
		}
		return func(t *testing.T, addr string) error {
			conn, err := tls.Dial("tcp", addr, config)
			if err == nil {
				defer conn.Close()
				_, err = io.ReadAll(conn)
			}
			if err == nil || !strings.Contains(err.Error(), "remote error: tls: ") {
				t.Errorf("the connection ended with %v, want a TLS alert", err)
			}
			return err
		}
	}
	expired := ours.Issue(func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	forServers := ours.Issue(func(c *x509.Certificate) { c.ExtKeyUsage = c.ExtKeyUsage[:1] })
	const refused = "refused a connection to the Raft address"
	for _, c := range []struct {
		name    string
		connect func(t *testing.T, addr string) error
		log     string // empty: the connection is accepted
	}{
		{"a node", vote(&good), ""},
		{"not encrypted", vote(nil), "does not speak TLS"},
		{"of another CA", present(new(theirs.Issue()), tls.VersionTLS13), "same CA"},
		{"expired", present(&expired, tls.VersionTLS13), "same CA"},
		{"for servers alone", present(&forServers, tls.VersionTLS13), "same CA"},
		{"without a certificate", present(nil, tls.VersionTLS13), refused},
		{"with TLS 1.2", present(&good, tls.VersionTLS12), refused},
	} {
		t.Run(c.name, func(t *testing.T) {
			var log clustertest.Log
			n := raftNode(t, good, &log)
			for range 5 {
				err := wait.Within(t, "the response", func() error { return c.connect(t, clustertest.ConfigOf(n).Raft) })
				if (err == nil) != (c.log == "") {
					t.Fatalf("error = %v, want one only for an invalid certificate", err)
				}
			}
			if c.log != "" { // the node sends its alert before it logs
				wait.Eventually(t, "the node logs the reason", func() bool { return len(log.Lines(refused)) > 0 })
			}
			switch lines := log.Lines(refused); {
			case c.log == "" && len(lines) > 0, c.log != "" && (len(lines) != 1 || !strings.Contains(lines[0], c.log)):
				t.Errorf("logged %q; want one line with %q", lines, c.log)
			}
			clustertest.Put(t, n, "k", "the node goes on")
		})
	}
}

// TestRaftTLSChecksDialledNode: a node is not accepted if its certificate is not for the address
// that was dialled, or is from another CA.
func TestRaftTLSChecksDialledNode(t *testing.T) {
	t.Parallel()
	ours, theirs := clustertest.NewAuthority(t), clustertest.NewAuthority(t)
	good, foreign := ours.Issue(), theirs.Issue()
	if err := askVote(t, &good, clustertest.ConfigOf(raftNode(t, good, nil)).Raft); err != nil {
		t.Fatalf("vote request from a member: %v", err)
	}
	// This needs its own listener, because a node would not start with this certificate.
	elsewhere := ours.Issue(func(c *x509.Certificate) { c.IPAddresses, c.DNSNames = nil, []string{"n2.example.com"} })
	for files, want := range map[node.RaftTLS]string{elsewhere: "127.0.0.1", foreign: "unknown authority"} {
		secure, err := transport.NewTLS(transport.TLSFiles(files), "", wait.Logger(t))
		if err != nil {
			t.Fatal(err)
		}
		transport := secureTransport(t, secure)
		if err := askVote(t, &good, string(transport.LocalAddr())); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("dial = %v; want the connection refused with %q", err, want)
		}
	}
}

// TestRaftTLSClosesIdleConnection: a connection that sends nothing is closed.
func TestRaftTLSClosesIdleConnection(t *testing.T) {
	t.Parallel()
	files := clustertest.NewAuthority(t).Issue()
	secure, err := transport.NewTLS(transport.TLSFiles(files), "", wait.Logger(t))
	if err != nil {
		t.Fatal(err)
	}
	secure.HandshakeTimeout = 10 * time.Millisecond
	transport := secureTransport(t, secure)
	conn, err := net.Dial("tcp", string(transport.LocalAddr()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.SetReadDeadline(time.Now().Add(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(conn); err != nil {
		t.Errorf("the connection was not closed: %v", err)
	}
}

// TestRaftTLSCluster: three nodes elect a leader, replicate and restore over encrypted connections.
// No connection carries a written value in plain text.
func TestRaftTLSCluster(t *testing.T) {
	t.Parallel()
	const secret = "a value that nobody on the way may read"
	for _, encrypted := range []bool{false, true} {
		t.Run(fmt.Sprint("encrypted: ", encrypted), func(t *testing.T) {
			ca := clustertest.NewAuthority(t)
			nodes, links := clustertest.StartLinked(t, 3, func(c *node.Config) {
				if encrypted {
					c.RaftTLS = ca.Issue()
				}
			})
			leader, others := clustertest.Split(t, nodes)
			revision := clustertest.Put(t, leader, "k", secret)
			backup, _ := clustertest.BackupOf(t, leader)
			clustertest.RestoreInto(t, leader, backup)
			last := clustertest.Put(t, leader, "last", "")
			for _, n := range others {
				if e, err := n.Get(wait.Bounded(t), "k", node.Stale(last)); err != nil || string(e.Value) != secret || e.Revision != revision {
					t.Fatalf("%s returns %+v, %v; want the written value and revision", n.ID(), e, err)
				}
			}
			seen := false
			for _, k := range links {
				seen = seen || k.Saw(secret)
			}
			if seen == encrypted {
				t.Errorf("value visible on the wire = %v, want true only without encryption", seen)
			}
		})
	}
}

// TestRaftTLSReload: new files apply to the next connection, without a restart. Invalid files do
// not, and are logged once.
func TestRaftTLSReload(t *testing.T) {
	t.Parallel()
	before, after := clustertest.NewAuthority(t), clustertest.NewAuthority(t)
	files := before.Issue()
	old, new := before.Issue(), after.Issue()
	var log clustertest.Log
	n := raftNode(t, files, &log)
	want := func(what string, oldWorks, newWorks bool) {
		t.Helper()
		for files, works := range map[node.RaftTLS]bool{old: oldWorks, new: newWorks} {
			if err := askVote(t, &files, clustertest.ConfigOf(n).Raft); (err == nil) != works {
				t.Errorf("%s: vote request with the old CA = %v: unexpected result %v", what, files == old, err)
			}
		}
	}
	want("at first", true, false)
	if err := os.WriteFile(files.Cert, []byte("half a certif"), 0o600); err != nil {
		t.Fatal(err)
	}
	want("with a bad certificate", true, false)
	if lines := log.Lines("cannot use the new Raft TLS files"); len(lines) != 1 || !strings.Contains(lines[0], files.Cert) {
		t.Errorf("logged %q; want one line that mentions %s", lines, files.Cert)
	}
	after.Into(files)
	want("with new files", false, true)
}
