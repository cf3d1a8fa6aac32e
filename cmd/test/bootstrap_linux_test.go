package test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// machines returns loopback addresses that each stand in for a host, because no other test uses
// their ports. It needs Linux, where every 127.x.x.x is a loopback address.
func machines() (addresses [3]string) {
	network := fmt.Sprintf("127.%d.%d", 1+rand.IntN(254), rand.IntN(256))
	for i := range addresses {
		addresses[i] = fmt.Sprintf("%s.%d", network, i+1)
	}
	return addresses
}

// onMachine moves a node's local listeners to one of the addresses from machines.
func onMachine(host string, args ...string) []string {
	return append(args, "--nats", host+":4222", "--http", host+":8080")
}

// TestMinimalClusterCommand: one short command per host and a secret are enough for a cluster. On
// non-loopback addresses it is encrypted. A node with a different secret cannot join.
func TestMinimalClusterCommand(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	const secret = "a secret of the test"
	dns := startDNS(t)
	for _, c := range []struct {
		name      string
		encrypted bool
	}{
		{"on the loopback interface", false},
		{"where others reach it", true}, // the node assumes this for every name except localhost
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			hosts := machines()
			peers := fmt.Sprintf("n1=%s,n2=%s,n3=%s", hosts[0], hosts[1], hosts[2])
			if c.encrypted {
				peers = "n1=n1.short.test,n2=n2.short.test,n3=n3.short.test"
				for i, host := range hosts {
					dns.setText(fmt.Sprintf("n%d.short.test", i+1), host)
				}
			}
			env := func(secret string) []string {
				return []string{dns.env(), "WATCHCAST_CLUSTER_SECRET=" + secret, "WATCHCAST_ELECTION_TIMEOUT=1s"}
			}
			dirs := [3]string{t.TempDir(), t.TempDir(), t.TempDir()}
			start := func(i int, secret string) *clitest.Process {
				return clitest.StartProcess(t, env(secret), onMachine(hosts[i], "--id", fmt.Sprintf("n%d", i+1), "--peers", peers, "--data", dirs[i])...)
			}
			var nodes [3]*clitest.Process
			for i := range nodes {
				nodes[i] = start(i, secret)
			}
			for _, n := range nodes {
				n.AwaitReady()
			}
			// A write through a follower's NATS server also uses the routes.
			for i, host := range hosts {
				clitest.PutSome(t, clitest.Dial(t, "nats://"+host+":4222"), fmt.Sprint("k", i), 1)
			}
			resp, err := http.Get("http://" + hosts[0] + ":7000/v1/members")
			if err == nil {
				resp.Body.Close()
			}
			if (err != nil) != c.encrypted {
				t.Errorf("a request to the Raft address without the secret returned %v, want an error only if Raft is encrypted", err)
			}

			if !c.encrypted {
				return
			}
			nodes[2].Kill()
			stranger := start(2, secret+"\r") // from a Windows file
			stranger.AwaitStderr(`ClusterSecret has leading or trailing whitespace`)
			stranger.AwaitStderr(`it has a different cluster secret`)
			nodes[0].AwaitStderr(`refused a connection to the Raft address: it has a different cluster secret, or is not a node`)
			if _, said := clitest.MustRun(t, nil, cli.Failed, "health", "--http", hosts[2]+":8080"); !strings.Contains(said, "no leader") {
				t.Errorf("health of a node with another secret printed %q, want no leader", said)
			}
			clitest.PutSome(t, clitest.Dial(t, "nats://"+hosts[0]+":4222"), "others-go-on", 1)
			stranger.Kill()
			start(2, secret).AwaitReady()
			for _, n := range append(nodes[:], stranger) {
				if said := n.Stdout.String() + n.Stderr.String(); strings.Contains(said, secret) {
					t.Error("the log contains the secret")
				}
			}
		})
	}
}

// TestMinimalJoinCommand: a new node needs a member's address, and either the same secret or a
// certificate from the same CA. It uses HTTP only if --join is an HTTP URL.
func TestMinimalJoinCommand(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name            string
		certified, http bool
	}{{"secret", false, false}, {"certificates", true, false}, {"secret, by HTTP", false, true}, {"certificates, by HTTP", true, true}} {
		cases.Run(t, c.name, func(t *testing.T) {
			certified := c.certified
			dns, hosts := startDNS(t), machines()
			first, url := hosts[0], "http://"+hosts[0]+":8080"
			if certified {
				first, url = "n1.join.test", "https://n1.join.test:8080"
				dns.setText(first, hosts[0])
			}
			env := [2][]string{{dns.env()}, {dns.env()}}
			if certified {
				dir := t.TempDir()
				if code, _, said := call(t, "certs", dir, "--peers", "n1="+first+",n2="+hosts[1]); code != cli.OK {
					t.Fatalf("certs: exit code %d, stderr %q", code, said)
				}
				env[0] = append(env[0], "WATCHCAST_CERTS="+dir+"/n1")
				env[1] = append(env[1], "WATCHCAST_CERTS="+dir+"/n2")
			} else {
				env[0] = append(env[0], "WATCHCAST_CLUSTER_SECRET=a secret of the test")
				env[1] = append(env[1], "WATCHCAST_CLUSTER_SECRET=a secret of the test")
			}
			join := url
			if !c.http {
				join = first
			}
			clitest.StartProcess(t, env[0], "--id", "n1", "--peers", "n1="+first, "--dev", "--nats", hosts[0]+":4222", "--http", url).AwaitReady()
			second := clitest.StartProcess(t, env[1], onMachine(hosts[1], "--id", "n2", "--raft", hosts[1], "--join", join, "--dev")...)
			second.AwaitReady()
			second.AwaitStderr("join=" + join)                                      // without http:// for a Raft port, which may be encrypted
			clitest.PutSome(t, clitest.Dial(t, "nats://"+hosts[1]+":4222"), "k", 1) // uses the routes, because n1 is the leader
			if !c.http && !certified {                                              // join through a follower
				clitest.StartProcess(t, env[1], onMachine(hosts[2], "--id", "n3", "--raft", hosts[2], "--join", hosts[1], "--dev")...).AwaitReady()
			}
		})
	}
}
