package access_test

import (
	"crypto/tls"
	"crypto/x509"
	"io/fs"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestBrokenTLSFilesAreIgnored breaks a running node's TLS files in several ways. New connections
// keep using the last valid files, and the node logs the file's name once per period. Once the
// files are valid again, they are used.
func TestBrokenTLSFilesAreIgnored(t *testing.T) {
	t.Parallel()
	write := func(t *testing.T, path, text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	remove := func(t *testing.T, path string) {
		t.Helper()
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
	half := func(t *testing.T, path string) {
		t.Helper()
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		write(t, path, string(data[:len(data)/2]))
	}
	type breakage struct {
		name string
		do   func(t *testing.T, f node.RaftTLS)
		ca   bool // the CA file, which only some of the cases read
	}
	breakages := []breakage{
		{"certificate has expired", func(t *testing.T, f node.RaftTLS) {
			clustertest.NewAuthority(t).Into(node.RaftTLS{Cert: f.Cert, Key: f.Key, CA: f.CA + ".other"}, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
		}, false},
		{"key of another certificate", func(t *testing.T, f node.RaftTLS) {
			other := clustertest.NewAuthority(t)
			other.Into(node.RaftTLS{Cert: f.Cert + ".other", Key: f.Key, CA: f.CA + ".other"})
		}, false},
		{"CA gone", func(t *testing.T, f node.RaftTLS) { remove(t, f.CA) }, true},
		{"certificate is empty", func(t *testing.T, f node.RaftTLS) { write(t, f.Cert, "") }, false},
		{"certificate cut short", func(t *testing.T, f node.RaftTLS) { half(t, f.Cert) }, false},
		{"certificate gone", func(t *testing.T, f node.RaftTLS) { remove(t, f.Cert) }, false},
		{"key is garbage", func(t *testing.T, f node.RaftTLS) { write(t, f.Key, "garbage") }, false},
		{"key cut short", func(t *testing.T, f node.RaftTLS) { half(t, f.Key) }, false},
		{"key gone", func(t *testing.T, f node.RaftTLS) { remove(t, f.Key) }, false},
		{"key is a directory", func(t *testing.T, f node.RaftTLS) {
			remove(t, f.Key)
			if err := os.Mkdir(f.Key, 0o700); err != nil {
				t.Fatal(err)
			}
		}, false},
		{"CA is empty", func(t *testing.T, f node.RaftTLS) { write(t, f.CA, "") }, true},
		{"CA cut short", func(t *testing.T, f node.RaftTLS) { half(t, f.CA) }, true},
	}
	rand.Shuffle(len(breakages), func(i, j int) { breakages[i], breakages[j] = breakages[j], breakages[i] })
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name  string
		said  string // expected in the log
		ca    bool   // reads the CA file
		set   func(c *node.Config, f node.RaftTLS)
		shown func(t *testing.T, n *node.Node, client node.RaftTLS, config *tls.Config) (*x509.Certificate, error)
	}{
		{"Raft", "cannot use the new Raft TLS files", true, func(c *node.Config, f node.RaftTLS) {
			c.Raft, c.RaftTLS = freeport.Address(t), f
			c.Peers = map[string]string{node.DefaultID: c.Raft}
		}, func(t *testing.T, n *node.Node, client node.RaftTLS, config *tls.Config) (*x509.Certificate, error) {
			if err := askVote(t, &client, clustertest.ConfigOf(n).Raft); err != nil { // the node also accepts the client's certificate
				return nil, err
			}
			return peerOf(clustertest.ConfigOf(n).Raft, config)
		}},
		{"HTTP", "cannot use the new HTTP TLS files", false, func(c *node.Config, f node.RaftTLS) {
			c.HTTP, c.HTTPTLS = freeport.Address(t), node.HTTPTLS{Cert: f.Cert, Key: f.Key}
		}, func(t *testing.T, n *node.Node, client node.RaftTLS, config *tls.Config) (*x509.Certificate, error) {
			return peerOf(clustertest.ConfigOf(n).HTTP, config)
		}},
		{"NATS", "cannot use the new NATS TLS files", true, func(c *node.Config, f node.RaftTLS) {
			c.NATSConfig = clustertest.NATSConfigFile(t, clustertest.OneUser+clustertest.TLSBlock(f, true))
		}, func(t *testing.T, n *node.Node, client node.RaftTLS, config *tls.Config) (*x509.Certificate, error) {
			conn, err := natsgo.Connect(n.NATSURL(), natsgo.UserInfo("app", "secret"), natsgo.Secure(config), natsgo.Timeout(wait.Timeout))
			if err != nil {
				return nil, err
			}
			defer conn.Close()
			if _, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.k", nil)); err != nil {
				return nil, err
			}
			state, err := conn.TLSConnectionState()
			if err != nil {
				return nil, err
			}
			return state.PeerCertificates[0], nil
		}},
	} {
		for _, b := range longtest.Some(2, breakages) {
			if b.ca && !c.ca {
				continue
			}
			cases.Run(t, c.name+", "+b.name, func(t *testing.T) {
				ca := clustertest.NewAuthority(t)
				files, theirs := ca.Issue(), ca.Issue()
				pair, err := tls.LoadX509KeyPair(theirs.Cert, theirs.Key)
				if err != nil {
					t.Fatal(err)
				}
				client := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{pair}}
				client.RootCAs.AppendCertsFromPEM(ca.PEM)
				log := &clustertest.Log{}
				config := clustertest.Single(t)
				config.Logger = slog.New(slog.NewTextHandler(log, nil))
				c.set(&config, files)
				n := clustertest.StartReady(t, config)
				shown := func() string {
					t.Helper()
					cert, err := c.shown(t, n, theirs, client)
					if err != nil {
						t.Fatal(err)
					}
					return cert.SerialNumber.String()
				}
				first, began := shown(), time.Now()
				b.do(t, files)
				wait.Eventually(t, "the broken files are logged", func() bool {
					if now := shown(); now != first {
						t.Fatalf("the server presents certificate %s; want the last good one, %s", now, first)
					}
					return len(log.Lines(c.said)) > 0
				})
				told := time.Now()
				wait.Eventually(t, "the files are reloaded", func() bool {
					if now := shown(); now != first {
						t.Fatalf("the server presents certificate %s; want the last good one, %s", now, first)
					}
					return time.Since(told) > reload.Period*3/2
				})
				periods := 1 + int(time.Since(began)/logging.Period)
				named := filepath.Dir(files.Cert)
				if config.NATSConfig != "" {
					named = config.NATSConfig // nats-server reports the line in this file, and the broken file
				}
				if lines := log.Lines(c.said); len(lines) > periods || !strings.Contains(lines[0], named) || strings.Contains(lines[0], `\n`) {
					t.Errorf("logged %q; want one line per period with the file's name", lines)
				}
				if info, err := os.Stat(files.Key); err == nil && info.Mode().Type() == fs.ModeDir {
					remove(t, files.Key)
				}
				ca.Into(files)
				wait.Eventually(t, "the repaired files take effect", func() bool { return shown() != first })
				if use := "reloaded the " + strings.TrimPrefix(c.said, "cannot use the new "); len(log.Lines(use)) != 1 {
					t.Errorf("logged %q; want one line with %q", log.Lines("reloaded"), use)
				}
				clustertest.Put(t, n, "k", "the node goes on")
			})
		}
	}
}

// peerOf returns the certificate of the server at an address.
func peerOf(addr string, config *tls.Config) (*x509.Certificate, error) {
	conn, err := tls.Dial("tcp", addr, config)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0], nil
}

// TestCertificateExpiry: the node reports its earliest certificate expiry, and updates it when the
// certificate is replaced.
func TestCertificateExpiry(t *testing.T) {
	t.Parallel()
	until := func(end time.Time) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.NotAfter = end }
	}
	expires := func(n *node.Node) float64 {
		return clustertest.Metric(t, n, `watchcast_certificate_expiry_timestamp_seconds\{.*\}`)
	}
	if at := expires(clustertest.StartReady(t, clustertest.SingleWithHTTP(t))); !math.IsInf(at, 1) {
		t.Errorf("a node without certificates reports the expiry %v, want +Inf", at)
	}
	authority, now := clustertest.NewAuthority(t), time.Now()
	raft, clients := authority.Issue(until(now.Add(10*time.Minute))), authority.Issue(until(now.Add(20*time.Minute)))
	config := clustertest.SingleWithHTTP(t)
	config.Raft, config.RaftTLS = freeport.Address(t), raft
	config.NATSConfig = clustertest.NATSConfigFile(t, clustertest.TLSBlock(clients, false))
	n := clustertest.StartReady(t, config)
	if at, want := expires(n), now.Add(10*time.Minute).Unix(); at != float64(want) {
		t.Errorf("the Raft certificate expires at %d, but the node reports %v", want, at)
	}
	authority.Into(raft, until(now.Add(40*time.Minute)))
	if at, want := expires(n), now.Add(20*time.Minute).Unix(); at != float64(want) {
		t.Errorf("the certificate for clients expires at %d, but the node reports %v", want, at)
	}
	authority.Into(clients, until(now.Add(30*time.Minute)))
	want := now.Add(30 * time.Minute).Unix()
	wait.Eventually(t, "the metric reports the new certificate for clients", func() bool { return expires(n) == float64(want) })
}
