package test

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

func TestHelpAndVersion(t *testing.T) {
	t.Parallel()
	help := clitest.StartProcess(t, nil, "--help")
	if code := help.Wait(); code != cli.OK {
		t.Fatalf("--help: exit code %d", code)
	}
	for _, want := range []string{"nats sub watch.mykey", "--nats-url", "--nats-config", "--nats-publisher-url", "--http-token-file", "--join-ca", "Exit codes", "127.0.0.1:4222", "node health", "node demo", "node backup", "node restore"} {
		if !strings.Contains(help.Stdout.String(), want) {
			t.Errorf("--help does not mention %q", want)
		}
	}
	version := clitest.StartProcess(t, nil, "--version")
	if code := version.Wait(); code != cli.OK || !regexp.MustCompile(`^watchcast \d`).MatchString(version.Stdout.String()) {
		t.Fatalf("--version: exit code %d, printed %q", code, version.Stdout)
	}
}

// TestBadInput: each error gets one line that identifies it, and an exit code. Cases with
// environment variables run in their own process, which also shows that the process exits with that
// code.
func TestBadInput(t *testing.T) {
	t.Parallel()
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { busy.Close() })
	taken := busy.Addr().String()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	config := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(config, []byte("nats: [unclosed"), 0o600); err != nil {
		t.Fatal(err)
	}
	misspelt := filepath.Join(t.TempDir(), "misspelt.yaml")
	if err := os.WriteFile(misspelt, []byte("natz: 127.0.0.1:0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	yaml := func(text string) string {
		path := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	codePage, almost := yaml("# M\xfcller\nid: n1\n"), yaml("nats_url: nats://x\n")
	documents, nested := yaml("id: n1\n---\nid: n2\n"), yaml("config: other.yaml\n")
	dns := startDNS(t)
	for _, c := range []struct {
		name string
		env  []string
		args []string
		code int
		want string
	}{
		{"name that does not resolve", []string{dns.env()}, []string{"--dev", "--nats", "n1.watchcast.test:0", "--http", "off", "--insecure"}, cli.Failed, `cannot listen on n1.watchcast.test:0 for NATS: the name n1.watchcast.test does not resolve on this host; check`},
		{"another machine's address", nil, []string{"--dev", "--nats", "192.0.2.7:0", "--http", "off", "--insecure"}, cli.Failed, `for NATS: this host does not have that address; use one of its own`},
		{"flag twice", nil, []string{"--id", "a", "--dev", "--id=b"}, cli.Usage, `^node: --id is repeated; pass it once; see node --help\n$`},
		{"setting that is almost one", nil, []string{"--dev", "--config", almost}, cli.Usage, `contains "nats_url", which is not a flag; did you mean "nats-url"\?`},
		{"two documents", nil, []string{"--dev", "--config", documents}, cli.Usage, `it contains several YAML documents, but only one would be read`},
		{"file that names a file", nil, []string{"--dev", "--config", nested}, cli.Usage, `the --config file sets config; only one file is read`},
		{"unknown flag", nil, []string{"--dev", "--natz", "x"}, cli.Usage, `unknown flag --natz`},
		{"unexpected argument", nil, []string{"start", "--dev"}, cli.Usage, `start`},
		{"nobody to join", nil, []string{"--dev", "--join", ""}, cli.Usage, `^node: --join is empty; pass a value, or omit the flag; see node --help\n$`},
		{"no peers", nil, []string{"--dev", "--peers="}, cli.Usage, `^node: --peers is empty; pass`},
		{"no routes", nil, []string{"--dev", "--join-routes", ""}, cli.Usage, `^node: --join-routes is empty; pass`},
		{"not a number", nil, []string{"--dev", "--max-payload", "many"}, cli.Usage, `max-payload`},
		{"number out of range", nil, []string{"--dev", "--max-payload", "5"}, cli.Usage, `^node: --max-payload is 5; use 65536 to`},
		{"negative ring", nil, []string{"--dev", "--ring-events=-1"}, cli.Usage, `^node: --ring-events is -1; use 1 to`},
		{"no buffer", nil, []string{"--dev", "--watch-buffer=-1"}, cli.Usage, `^node: --watch-buffer is -1; use 1 to`},
		{"progress too often", nil, []string{"--dev", "--progress-interval", "1us"}, cli.Usage, `^node: --progress-interval is 1µs; use 1ms or more`},
		{"unknown level", nil, []string{"--dev", "--log-level", "loud"}, cli.Usage, `log-level.*debug`},
		{"malformed address", nil, []string{"--dev", "--nats", "no where"}, cli.Usage, `^node: --nats is "no where"; use host:port`},
		{"HTTP for everyone", nil, []string{"--dev", "--http", "0.0.0.0:0", "--nats", "127.0.0.1:0"}, cli.Usage, `^node: --http is "0.0.0.0:0".*--http-token-file, or set --insecure\n$`},
		{"address for everyone", nil, []string{"--dev", "--nats", "0.0.0.0:0"}, cli.Usage, `^node: --nats is "0.0.0.0:0", which other hosts can reach.*--insecure\n$`},
		{"bad id", nil, []string{"--dev", "--id", "a b"}, cli.Usage, `^node: --id is "a b"`},
		{"directory in memory", nil, []string{"--dev", "--data", "d"}, cli.Usage, `^node: --dev and --data "d" are mutually exclusive\n$`},
		{"name that is no text", nil, []string{"--dev", "--data", "d\xff"}, cli.Usage, `"d\\xff"`},
		{"two brokers", nil, []string{"--dev", "--nats-url", "nats://x", "--nats", "127.0.0.1:0"}, cli.Usage, `^node: --nats-url selects external NATS`},
		{"peers without self", nil, []string{"--dev", "--peers", "n9=127.0.0.1:1", "--raft", "127.0.0.1:0"}, cli.Usage, `--peers do not include this node, "node-1"`},
		{"certificate without the rest", nil, []string{"--dev", "--raft-cert", file, "--raft", "127.0.0.1:0"}, cli.Usage, `--raft-cert, --raft-key, --raft-ca: Cert is ".*file", Key is "" and CA is ""; set all three files or none`},
		{"certificate that is none", nil, []string{"--dev", "--raft-cert", file, "--raft-key", file, "--raft-ca", file, "--raft", "127.0.0.1:0", "--nats", "127.0.0.1:0"}, cli.Usage, `--raft-ca: the CA: .*file contains no certificate in PEM format`},
		{"no log at all", nil, []string{"--dev", "--max-log-bytes=1"}, cli.Usage, `--max-log-bytes is 1; use 1048576 or more`},
		{"bad root", nil, []string{"--dev", "--watch-root", "a b"}, cli.Usage, `subject root "a b"; use tokens of letters and digits`},
		{"no backup may come", nil, []string{"--dev", "--max-restore-bytes=-1"}, cli.Usage, `--max-restore-bytes is -1; use 1 or more`},
		{"bad environment", []string{"WATCHCAST_MAX_PAYLOAD=many"}, nil, cli.Usage, `max-payload`},
		{"missing file", nil, []string{"--dev", "--config", "/no/such/file"}, cli.Usage, `/no/such/file`},
		{"malformed file", nil, []string{"--dev", "--config", config}, cli.Usage, `config\.yaml: line \d: `},
		{"file in a code page", nil, []string{"--dev", "--config", codePage}, cli.Usage, `it is not UTF-8 text; save it as UTF-8`},
		{"misspelt setting in the file", nil, []string{"--dev", "--config", misspelt}, cli.Usage, `contains "natz", which is not a flag`},
		{"NATS port in use", nil, []string{"--dev", "--nats", taken, "--http", "off"}, cli.Failed, `cannot listen on ` + taken + ` for NATS: stop the process that is using the port`},
		{"HTTP port in use", nil, []string{"--dev", "--nats", "127.0.0.1:0", "--http", taken}, cli.Failed, `cannot listen on ` + taken + ` for HTTP`},
		{"directory is a file", nil, clitest.NodeArgs(file), cli.Failed, `data directory .*file.* use a path`},
		{"directory below a file", nil, clitest.NodeArgs(filepath.Join(file, "below")), cli.Failed, `data directory .*below.* use a path`},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			var code int
			var said string
			if c.env == nil {
				code, _, said = call(t, c.args...)
			} else {
				p := clitest.StartProcess(t, c.env, c.args...)
				code, said = p.Wait(), p.Stderr.String()
			}
			if code != c.code {
				t.Errorf("exit code %d, want %d", code, c.code)
			}
			if strings.Count(said, "\n") != 1 || !strings.HasPrefix(said, "node: ") || !regexp.MustCompile(c.want).MatchString(said) {
				t.Errorf("stderr %q; want one line that starts with node: and contains %q", said, c.want)
			}
		})
	}
}

// TestSettingsPrecedence: a flag overrides the environment, which overrides the file. An empty
// variable counts as unset.
func TestSettingsPrecedence(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(file, []byte("\ufeffid: from-file\r\nhttp: \"off\"\ndev: true\nnats: 127.0.0.1:0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name string
		env  []string
		args []string
		want string
	}{
		{"file", nil, nil, "from-file"},
		{"empty environment", []string{"WATCHCAST_ID=", "WATCHCAST_MAX_PAYLOAD=", "WATCHCAST_JOIN="}, nil, "from-file"},
		{"environment", []string{"WATCHCAST_ID=from-environment"}, nil, "from-environment"},
		{"environment out of a file", []string{"WATCHCAST_ID=from-environment\r\n", "WATCHCAST_JOIN=\n"}, nil, "from-environment"},
		{"flag", []string{"WATCHCAST_ID=from-environment"}, []string{"--id", "from-flag"}, "from-flag"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			p := clitest.StartProcess(t, c.env, append([]string{"--config", file}, c.args...)...)
			p.AwaitStdout(`Watchcast ` + c.want + ` is ready, everything in memory`)
			if strings.Contains(p.Stdout.String(), "HTTP") {
				t.Error("HTTP is enabled, although the config file turns it off")
			}
			p.Signal(syscall.SIGTERM)
			if code := p.Wait(); code != cli.OK {
				t.Errorf("exit code %d, want 0", code)
			}
		})
	}
}

// TestMisspeltVariable: variables that are almost the node's own keep it from starting, unless it
// has data. Those of other commands do not, nor those that Kubernetes sets for a service called
// watchcast.
func TestMisspeltVariable(t *testing.T) {
	t.Parallel()
	args := clitest.NodeArgs(t.TempDir())
	env := []string{
		"WATCHCAST_DATADIR=/data", "WATCHCAST_NODE_ID=n1", "WATCHCAST_ELECTION_TIMEOT=1s",
		"WATCHCAST_SERVICE_HOST=10.0.0.1", "WATCHCAST_SERVICE_PORT=4222", "WATCHCAST_SERVICE_PORT_NATS=4222", "WATCHCAST_PORT=tcp://10.0.0.1:4222",
		"WATCHCAST_PORT_4222_TCP=tcp://10.0.0.1:4222", "WATCHCAST_PORT_4222_TCP_ADDR=10.0.0.1", "WATCHCAST_HTTP_PORT=tcp://10.0.0.1:8080", "WATCHCAST_RAFT_SERVICE_HOST=10.0.0.1",
		"WATCHCAST_SERVER=nats://x", "WATCHCAST_USER=u", "WATCHCAST_PASSWORD=p", "WATCHCAST_CREDS=f", "WATCHCAST_NKEY=f", "WATCHCAST_TLSCERT=f", "WATCHCAST_TLSKEY=f", "WATCHCAST_TLSCA=f",
		"WATCHCAST_INBOX_PREFIX=x", "WATCHCAST_STATE=1", "WATCHCAST_JSON=1", "WATCHCAST_STATS=1", "WATCHCAST_COUNT=1", "WATCHCAST_HTTP_CA=f", "WATCHCAST_HTTP_USER=u", "WATCHCAST_HTTP_PASSWORD=p", "WATCHCAST_HEALTH_TIMEOUT=1s", "WATCHCAST_MEMBERS_TIMEOUT=1s",
	}
	_, said := clitest.MustRun(t, env, cli.Usage, args...)
	p := clitest.StartProcess(t, env[3:], args...)
	p.AwaitReady()
	p.Kill()
	clitest.StartProcess(t, env, args...).AwaitReady()
	var named []string
	for _, match := range regexp.MustCompile(`variable (\S+); rename it to (\S+),`).FindAllStringSubmatch(said, -1) {
		named = append(named, match[1]+" "+match[2])
	}
	slices.Sort(named)
	want := []string{"WATCHCAST_DATADIR WATCHCAST_DATA", "WATCHCAST_ELECTION_TIMEOT WATCHCAST_ELECTION_TIMEOUT", "WATCHCAST_NODE_ID WATCHCAST_ID"}
	if !slices.Equal(named, want) {
		t.Errorf("the node names the variables %q; want %q", named, want)
	}
}
