// Package keystest runs the commands that read and write keys, inside a test's process.
package keystest

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/deploy"
	"github.com/watchcast/watchcast/cmd/internal/history"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/cmd/internal/transfer"
	"github.com/watchcast/watchcast/internal/kv/typed"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
)

// Main is the TestMain of the packages that test these commands.
//
// The default --timeout is too short for a busy host. Advisory reads get a quarter of it, and change
// a command's output if they time out. The variable also reaches the commands that a test starts
// without a [Terminal].
func Main(m *testing.M) {
	os.Setenv("WATCHCAST_TIMEOUT", (4 * clitest.Timeout).String())
	longtest.SetParallel(8)
	os.Exit(m.Run())
}

// Terminal runs commands against one node.
type Terminal struct {
	*testing.T
	Args []string
}

// Open returns a terminal that passes flags to each command.
func Open(t *testing.T, flags ...string) Terminal { return Terminal{t, flags} }

// Run checks a command's exit code, and returns both output streams.
func (t Terminal) Run(code int, args ...string) string {
	t.Helper()
	return t.RunUntil(t.Context(), code, args...)
}

// RunUntil is like Run, for a command that is interrupted when ctx ends.
func (t Terminal) RunUntil(ctx context.Context, code int, args ...string) string {
	t.Helper()
	withoutInput := func(c clitest.ReadingCommand) func(context.Context, []string, io.Writer, io.Writer) int {
		return func(ctx context.Context, args []string, stdout, stderr io.Writer) int {
			return c(ctx, args, nil, stdout, stderr)
		}
	}
	command := map[string]func(context.Context, []string, io.Writer, io.Writer) int{
		"history": history.History, "revert": history.Revert, "delete": keys.Delete, "deploy": deploy.Deploy,
		"put": withoutInput(keys.Put), "import": withoutInput(transfer.Import),
		"list": func(ctx context.Context, args []string, stdout, stderr io.Writer) int {
			return keys.List(ctx, args, nil, stdout, stderr)
		},
		"export": transfer.Export,
	}[args[0]]
	var out strings.Builder
	var got int
	for range 5 {
		out.Reset()
		began := time.Now()
		got = command(ctx, slices.Concat(t.Args, args[1:]), &out, &out)
		// No flag extends the node's limit on a search of the history, which a busy host can use up.
		if args[0] != "history" || slices.Contains(args, "--purge") || time.Since(began) < service.TimelineTimeout {
			break
		}
	}
	if got != code {
		t.Fatalf("%q: exit code %d, want %d; it printed:\n%s", args, got, code, &out)
	}
	return out.String()
}

// Want checks that an output matches a regular expression.
func (t Terminal) Want(output, pattern string) {
	t.Helper()
	clitest.WantMatch(t.T, output, pattern)
}

// Undo runs the command that an output suggests, as a shell would split it, and without further
// flags.
func (t Terminal) Undo(output string) string {
	t.Helper()
	return t.UndoWith(cli.OK, output)
}

// UndoWith is like Undo, for a command that exits with a given code.
func (t Terminal) UndoWith(code int, output string) string {
	t.Helper()
	return t.runSuggested(code, output, `to undo .*: watchcast (revert .*)`)
}

// Unstick is like Undo, for the command that a stuck deploy prints.
func (t Terminal) Unstick(output string) string {
	t.Helper()
	return t.runSuggested(cli.OK, output, `run this once.*: watchcast (deploy .*)`)
}

func (t Terminal) runSuggested(code int, output, pattern string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(output)
	if match == nil {
		t.Fatalf("no command is suggested:\n%s", output)
	}
	words, err := proctest.StandardOutput(exec.Command("sh", "-c", `printf '%s\n' `+match[1]))
	if err != nil {
		t.Fatal(err)
	}
	return Terminal{T: t.T}.Run(code, strings.Split(strings.TrimSuffix(string(words), "\n"), "\n")...)
}

// Values returns a list of all keys, without revisions.
func Values(t *testing.T, n *node.Node) (text string) {
	t.Helper()
	list, err := n.List(t.Context(), ">")
	if err != nil {
		t.Fatal(err)
	}
	for e := range list.Entries() {
		text += fmt.Sprintf("%s=%s ", e.Key, e.Value)
	}
	return text
}

// ConfigFile returns a file that sets the keys k0000, k0001 and so on to a value.
func ConfigFile(t *testing.T, keys int, value string) string {
	var text strings.Builder
	for i := range keys {
		fmt.Fprintf(&text, "k%04d: %s\n", i, value)
	}
	return clitest.TempFile(t, "app.yaml", text.String())
}

// Deployed starts a node with a [ConfigFile] of the value "old" under the prefix app. It also returns
// the revision after that.
func Deployed(t *testing.T, keys int) (*node.Node, Terminal, string) {
	t.Helper()
	n := clitest.StartNode(t)
	term := Terminal{t, []string{"-s", n.NATSURL()}}
	term.Run(cli.OK, "import", ConfigFile(t, keys, "old"), "--prefix=app", "--in-parts")
	return n, term, fmt.Sprint(n.Revision())
}

// Racing returns a terminal for one command. It calls race just before the command's nth batch
// reaches the node.
func Racing(t *testing.T, n *node.Node, nth int, race func()) Terminal {
	t.Helper()
	return Observed(t, n, func(sent []byte) {
		if race != nil && countBatches(sent) >= nth {
			race()
			race = nil
		}
	})
}

// countBatches counts the batches of writes that a command has sent, but not their retries.
func countBatches(sent []byte) int {
	ids := make(map[string]bool)
	for _, match := range batchID.FindAllSubmatch(sent, -1) {
		ids[string(match[1])] = true
	}
	return len(ids)
}

var batchID = regexp.MustCompile(`PUB kv\.batch(?:.+\r\n)+?` + protocol.HeaderRequestID + `: (.+)\r\n`)

// Observed returns a terminal for one command. Before more data reaches the node, it calls observe
// with all that the command has sent, whose end observe may still change.
func Observed(t *testing.T, n *node.Node, observe func(sent []byte)) Terminal {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	t.Cleanup(func() { listener.Close(); wg.Wait() })
	wg.Go(func() {
		var sent []byte
		for { // on a busy host, the command may reconnect
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", strings.TrimPrefix(n.NATSURL(), "nats://"))
			if err != nil {
				client.Close()
				t.Error(err)
				return
			}
			context.AfterFunc(t.Context(), func() { server.Close() })
			wg.Go(func() { io.Copy(client, server); client.Close() })
			for piece, passed := make([]byte, 32<<10), len(sent); err == nil; {
				var size int
				size, err = client.Read(piece)
				sent = append(sent, piece[:size]...)
				if bytes.HasSuffix(sent, []byte("\r\n")) { // so that observe never sees half of a line
					observe(sent)
					server.Write(sent[passed:])
					passed = len(sent)
				}
			}
		}
	})
	return Terminal{t, []string{"-s", listener.Addr().String()}}
}

// WantCount checks how many keys have a value.
func WantCount(t *testing.T, n *node.Node, value string, want int) {
	t.Helper()
	if got := strings.Count(Values(t, n), "="+value+" "); got != want {
		t.Errorf("%d keys have the value %s, want %d", got, value, want)
	}
}

// WantExport checks the export of app.> in a format.
func (t Terminal) WantExport(format, want string) {
	t.Helper()
	t.Want(t.Run(cli.OK, "export", "app.>", "--format", format), "^"+regexp.QuoteMeta(want)+"$")
}

var placeField = regexp.MustCompile(`,"place":"[^"]*"`)

// WithoutPlaces returns a terminal whose batches lose their places on the way to n, so that they
// store keys as 0.21 did.
func WithoutPlaces(t *testing.T, n *node.Node) Terminal {
	spaces := func(field []byte) []byte { return bytes.Repeat([]byte(" "), len(field)) }
	return Observed(t, n, func(sent []byte) { copy(sent, placeField.ReplaceAllFunc(sent, spaces)) })
}

// WantValues checks the result of [Values].
func WantValues(t *testing.T, n *node.Node, want string) {
	t.Helper()
	if got := Values(t, n); got != want {
		t.Fatalf("the keys are %q, want %q", got, want)
	}
}

// ImportJSON imports a JSON document under the prefix app, and expects an exit code.
func ImportJSON(t *testing.T, n *node.Node, want int, document string, flags ...string) (stdout, stderr string) {
	t.Helper()
	c := clitest.StartReading(t, transfer.Import, strings.NewReader(document), n.NATSURL(), append(flags, "--prefix", "app", "-")...)
	if code := c.Wait(); code != want {
		t.Fatalf("import %v: exit code %d, want %d: %s", flags, code, want, c.Stderr)
	}
	return c.Stdout.String(), c.Stderr.String()
}

// YamlSections returns a file with count keys in each section. The sections alternate with their
// values.
func YamlSections(t *testing.T, count int, sections ...string) string {
	var text strings.Builder
	for s := range slices.Chunk(sections, 2) {
		fmt.Fprintf(&text, "%s:\n", s[0])
		for i := range count {
			fmt.Fprintf(&text, "  k%d: %s\n", i, s[1])
		}
	}
	return clitest.TempFile(t, "keys.yaml", text.String())
}

// Deploy deploys a file to app, without waiting for consumers.
func (t Terminal) Deploy(code int, yaml string, flags ...string) string {
	t.Helper()
	return t.Run(code, append([]string{"deploy", clitest.TempFile(t.T, "app.yaml", yaml), "--prefix=app"}, flags...)...)
}

// SealedValue returns what a file holds for a sealed key. Only a discarded identity can open it.
func SealedValue(t *testing.T, key string) string {
	t.Helper()
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	encrypted, err := age.EncryptReader(strings.NewReader(key+"\nsecret"), identity.Recipient())
	if err != nil {
		t.Fatal(err)
	}
	file, err := io.ReadAll(encrypted)
	if err != nil {
		t.Fatal(err)
	}
	return typed.SealedPrefix + base64.StdEncoding.EncodeToString(file)
}
