package keys_test

import (
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

func TestPutRejectsEmptyInput(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "k", "good")
	for _, c := range []struct{ input, args string }{
		{"", "k -"}, {"\n", "k -"}, {"", "new -"}, {"", "k --file=" + clitest.TempFile(t, "empty", "")},
	} {
		put := clitest.StartReading(t, keys.Put, strings.NewReader(c.input), n.NATSURL(), clitest.Fields(c.args)...)
		if code := put.Wait(); code != cli.Failed || !strings.Contains(put.Stderr.String(), "pass ''") {
			t.Errorf("put %s with the input %q: exit code %d: %s", c.args, c.input, code, put.Stderr)
		}
	}
	keystest.WantCount(t, n, "good", 1)
	keystest.WantCount(t, n, "", 0)
	keystest.Open(t, "-s", n.NATSURL()).Run(cli.OK, "put", "k", "")
	keystest.WantCount(t, n, "", 1)
}

func TestPutKeepsTTL(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	term.Run(cli.OK, "put", "k", "old", "--ttl=1h")
	term.Run(cli.OK, "put", "k", "new", "--keep-ttl")
	term.Want(term.Run(cli.Usage, "put", "k", "both", "--keep-ttl", "--ttl=1m"), "pass only one")
	term.Want(term.Run(cli.NotFound, "put", "expired", "new", "--keep-ttl"), "to create the key")
	term.Run(cli.OK, "put", "expired", "new", "--keep-ttl", "--if-rev=0")
	if e, err := n.Get(t.Context(), "k"); err != nil || string(e.Value) != "new" || e.Expires < 30*time.Minute {
		t.Errorf("the key is %+v, %v; want new, with a TTL of about 1h", e, err)
	}
}

// TestPutNeedsNoRoundTripForTheClock: the read of the old value brings it.
func TestPutNeedsNoRoundTripForTheClock(t *testing.T) {
	t.Parallel()
	link := faultnet.NewLink(t, strings.TrimPrefix(clitest.StartNode(t).NATSURL(), "nats://"), faultnet.Recording)
	keystest.Open(t, "-s", link.URL()).Run(cli.OK, "put", "k", "v")
	if !link.Saw("Watch-Window: ") || link.Saw("Watch-Window: ask") {
		t.Error("the first attempt of the put had no deadline")
	}
}

func TestPutSetsAndKeepsTypes(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	for _, step := range []struct{ args, want string }{
		{"10115 --type=string", `"value":"10115","type":"string"`},
		{"8081", `"value":"8081","type":"string"`},
		{"8081 --type=json", `"value":"8081","type":"json"`},
		{"8081 --type=none", `"value":"8081","revision"`},
		{`"8082"`, `"value":"\\"8082\\"","revision"`},
		{"8083", `"value":"8083","type":"string"`}, // only its quotes had made the key a string
		{`"8084"`, `"value":"\\"8084\\"","revision"`},
		{"8085 --retype", `"value":"8085","revision"`},
		{"8086 --retype --type=string", `"value":"8086","type":"string"`},
		{"8087 --retype", `"value":"8087","revision"`},
	} {
		term.Run(cli.OK, append([]string{"put", "zip"}, strings.Fields(step.args)...)...)
		term.Want(term.Run(cli.OK, "list", "zip", "--json"), step.want)
	}
	term.Want(term.Run(cli.Usage, "put", "zip", "1", "--type=int"), "use string, json or none")
	term.Want(term.Run(cli.Usage, "put", "zip", "{a: 1}", "--type=json"), "not valid JSON")
}

func TestPutThatSealsClearTextSuggestsAPurge(t *testing.T) {
	t.Parallel()
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	seal := "--seal=" + clitest.TempFile(t, "app.pub", identity.Recipient().String())
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	term.Run(cli.OK, "put", "app.password", "hunter2")
	term.Want(term.Run(cli.OK, "put", "app.password", "hunter2", seal), `watchcast history app\.password --purge`)
	for _, key := range []string{"app.password", "app.new"} {
		if out := term.Run(cli.OK, "put", key, "hunter3", seal); strings.Contains(out, "--purge") {
			t.Errorf("%s was not clear text, but put printed: %s", key, out)
		}
	}
}
