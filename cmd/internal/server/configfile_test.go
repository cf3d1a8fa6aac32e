package server

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node"
)

// settingsOf parses a node's flags. It fails the test if they are rejected.
func settingsOf(t *testing.T, args ...string) *flags {
	t.Helper()
	var stdout, stderr strings.Builder
	f, code, done := parseNode("node", nodeText, args, &stdout, &stderr)
	if done {
		t.Fatalf("%q: exit code %d: %s", args, code, &stderr)
	}
	return f
}

// inFile parses the settings in a file.
func inFile(t *testing.T, text string) *flags {
	t.Helper()
	return settingsOf(t, "--config", clitest.TempFile(t, "config.yaml", text))
}

// TestTextInFile: a string in the file is used as written, even if YAML would read it as a number,
// a date or a boolean.
func TestTextInFile(t *testing.T) {
	if f := inFile(t, "# only a remark\n"); f.ID != node.DefaultID {
		t.Errorf("with an empty config file, ID = %q; want the default", f.ID)
	}
	f := inFile(t, "id: 012\ndata: 2026-11-29\ncluster-secret: 0123456789012345678\nhttp: 8081\nnats: 4333\nkv-root: yes\ndev: 1\nlog-level: WARN\n")
	if f.ID != "012" || f.Data != "2026-11-29" || f.ClusterSecret != "0123456789012345678" || f.KVRoot != "yes" || !f.Dev || f.level() != slog.LevelWarn {
		t.Errorf("the config file's values were not read verbatim: %+v", f)
	}
	if c := f.config(nil); c.HTTP != "127.0.0.1:8081" || c.NATS != "127.0.0.1:4333" {
		t.Errorf("HTTP = %s and NATS = %s, want ports 8081 and 4333", c.HTTP, c.NATS)
	}
}

// TestNumbersInFile: integers are decimal, as on the command line. YAML's other forms keep their
// meaning.
func TestNumbersInFile(t *testing.T) {
	for text, want := range map[string]int{"0100": 100, `"0100"`: 100, "089": 89, "100": 100, "1_000": 1000, "1e3": 1000, "0x10": 16, "0o10": 8, "0": 0} {
		if f := inFile(t, "max-clients: "+text); f.MaxClients != want {
			t.Errorf("%s is read as %d, want %d", text, f.MaxClients, want)
		}
	}
	if f := settingsOf(t, "--max-clients", "0100"); f.MaxClients != 100 {
		t.Errorf("--max-clients 0100 is read as %d, want 100", f.MaxClients)
	}
	if f := inFile(t, "election-timeout: 300ms\nprogress-interval: 2000000000\n"); f.ElectionTimeout != 300*time.Millisecond || f.ProgressInterval != 2*time.Second {
		t.Errorf("durations are read as %v and %v, want 300ms and 2s", f.ElectionTimeout, f.ProgressInterval)
	}
}

// TestListsInFile: lists and maps in the file can be YAML lists and maps, or text as on the command
// line.
func TestListsInFile(t *testing.T) {
	for _, text := range []string{
		"peers: {n1: 10.0.0.1, n2: 'fd00::2'}\njoin-routes: [\"a:1\", \"b:2\"]\nnats-url:\n- nats://c\n- nats://d\n",
		"peers: n1=10.0.0.1,n2=fd00::2\njoin-routes: a:1,b:2\nnats-url: nats://c,nats://d\n",
		"peers: n1=10.0.0.1, n2 = fd00::2,\njoin-routes: a:1, b:2\nnats-url: nats://c,nats://d\n",
		"peers: ['n1=10.0.0.1', \"n2=fd00::2\"]\njoin-routes: a:1,b:2\nnats-url: nats://c,nats://d\n",
		"peers:\n- n1: 10.0.0.1\n- n2: fd00::2\njoin-routes: a:1,b:2\nnats-url: nats://c,nats://d\n",
	} {
		f := inFile(t, text)
		if !maps.Equal(f.Peers, map[string]string{"n1": "10.0.0.1", "n2": "fd00::2"}) || !slices.Equal(f.config(nil).JoinRoutes, []string{"a:1", "b:2"}) || f.NATSURL != "nats://c,nats://d" {
			t.Errorf("%s is read as %v, %q and %q", text, f.Peers, f.JoinRoutes, f.NATSURL)
		}
	}
}

// TestWrongTypeInFile: a value of the wrong type gets a one-line error that says where it is and
// what to write, and contains no secret.
func TestWrongTypeInFile(t *testing.T) {
	t.Parallel()
	multiplying := "nats-url:\n- &a0 x\n"
	for i := range 30 {
		multiplying += fmt.Sprintf("- &a%d [*a%d, *a%[2]d]\n", i+1, i)
	}
	for text, want := range map[string]string{
		"raft-ca: [a]":                        "line 1 of the --config file contains a list or map; write raft-ca: FILE",
		"id: n1\ncluster-secret: {hidden: 1}": "line 2 of the --config file contains a list or map; write cluster-secret: SECRET",
		"nats-url: {hidden: nats://a}":        "line 1 of the --config file contains a list or map; write nats-url: URL,...",
		"id:n1":                               "write one per line, such as id: n1, with a space after the colon",
		"- id: n1":                            "it is not a map of options",
		"id: n1\nhttp:\u00a08080\ndev: true":  "it contains no-break spaces",
		"id: n1\nid: n2":                      `line 2: "id" is already set in line 1`,
		"peers: {n1: a, n1: b}":               `"n1" is already set in line 1`,
		"peers: [n1=a, n1=b]":                 `the ID "n1" appears twice, with a and b; give each node its own ID`,
		"nats-url: &a [*a]":                   "*a contains itself",
		multiplying:                           "the aliases expand to more than 64 MiB",
		strings.Repeat("#\n", 1<<20):          "it is larger than 1 MiB",
		"http: [::1]:8080":                    "put it in quotes",
		"peers: [10.0.0.1]":                   `"10.0.0.1" has no ID; write it as ID=ADDRESS`,
	} {
		code, _, said := clitest.Run(t, "--dev", "--config", clitest.TempFile(t, "config.yaml", text))
		if code != cli.Usage || !strings.Contains(said, want) || strings.Count(said, "\n") != 1 || strings.Contains(said, "hidden") {
			t.Errorf("%.80s: exit code %d, stderr %q; want %q", text, code, said, want)
		}
	}
}

// TestPeers: spaces around IDs and addresses are ignored, as is a trailing comma. The flag can be
// repeated.
func TestPeers(t *testing.T) {
	f := settingsOf(t, "--peers", " n1 = a:1, n2=b ,", "--peers", "n3=c,n1=a:1")
	if want := (map[string]string{"n1": "a:1", "n2": "b", "n3": "c"}); !maps.Equal(f.Peers, want) {
		t.Errorf("read as %v, want %v", f.Peers, want)
	}
}
