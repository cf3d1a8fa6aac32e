package clustertest

import (
	"encoding/json"
	"flag"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// natsServerFile is an environment variable that makes the test binary run nats-server with the
// given config file. The binary already contains nats-server, and building another one would take
// seconds.
const natsServerFile = "WATCHCAST_TEST_NATS_SERVER"

// runNATSServer runs nats-server as its own main function does.
func runNATSServer(file string) error {
	o, err := server.ConfigureOptions(flag.NewFlagSet("nats-server", flag.ContinueOnError), []string{"-c", file}, nil, nil, nil)
	if err != nil {
		return err
	}
	natstest.AllowSlowLogins(o)
	s, err := server.NewServer(o)
	if err != nil {
		return err
	}
	s.ConfigureLogger()
	if err := server.Run(s); err != nil {
		return err
	}
	s.WaitForShutdown()
	return nil
}

// NATSServers returns a function that starts nats-server in its own process, and waits until it
// listens at addr.
func NATSServers(t *testing.T) func(file, addr string) *NATSServer {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return func(file, addr string) *NATSServer {
		t.Helper()
		cmd := exec.Command(program)
		cmd.Env = append(os.Environ(), natsServerFile+"="+file)
		cmd.Dir = t.TempDir()
		s := &NATSServer{proctest.StartCombined(t, cmd), addr}
		wait.Eventually(t, "nats-server listens at "+addr, func() bool {
			conn, err := net.Dial("tcp", addr)
			if err == nil {
				conn.Close()
			}
			return err == nil
		})
		return s
	}
}

// NATSServer is a nats-server in its own process.
type NATSServer struct {
	*proctest.Process
	Addr string
}

// ExternalBroker starts a NATS server that outlives a test's nodes, so that its subscribers receive
// everything that they publish.
func ExternalBroker(t *testing.T) *natsgo.Conn {
	t.Helper()
	s, _ := natstest.Serve(t, &server.Options{})
	return Connect(t, s.ClientURL())
}

// OnBroker returns the configuration of a single node that uses an external NATS server.
func OnBroker(t *testing.T, conn *natsgo.Conn) node.Config {
	c := Single(t)
	c.NATS, c.NATSURL = "", conn.ConnectedUrl()
	return c
}

func AsJSON(t *testing.T, v any) string {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// SampleConfig writes a config file from the docs, with the given replacements, so that tests run
// what is documented.
func SampleConfig(t *testing.T, name string, replace ...string) string {
	t.Helper()
	page := "external-nats.md"
	if name == "clients.conf" {
		page = "security.md"
	}
	docs, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "guide", page))
	if err != nil {
		t.Fatal(err)
	}
	_, text, ok := strings.Cut(string(docs), "```conf\n# "+name+"\n")
	text, _, end := strings.Cut(text, "```\n")
	if !ok || !end {
		t.Fatalf("docs/guide/%s does not contain %s", page, name)
	}
	for i := 0; i < len(replace); i += 2 {
		if !strings.Contains(text, replace[i]) {
			t.Fatalf("%s does not contain %q", name, replace[i])
		}
		text = strings.ReplaceAll(text, replace[i], replace[i+1])
	}
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}
