package transfer_test

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/cmd/internal/transfer"
)

// Standard input is read as JSON unless --format is set, and the error mentions that flag.
func TestImportFormatOfStdin(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for _, c := range []struct {
		flags, text string
		code        int
		want        string
	}{
		{"", "a: 1\n", cli.Usage, "if it is not JSON, pass --format yaml, toml, env or properties"},
		{"", "{a: 1}\n", cli.Usage, "if it is not JSON, pass --format yaml, toml, env or properties"},
		{"--format yaml --prefix app --typed", "a: 1\n", cli.OK, "1 key written"},
	} {
		var out bytes.Buffer
		code := transfer.Import(t.Context(), strings.Fields("-s "+n.NATSURL()+" - "+c.flags), strings.NewReader(c.text), &out, &out)
		if code != c.code || !strings.Contains(out.String(), c.want) || code != cli.OK && strings.Count(out.String(), "\n") != 1 {
			t.Errorf("%q %s: exit code %d, printed %q; want %d, %q", c.text, c.flags, code, &out, c.code, c.want)
		}
	}
}

// A dash means standard output rather than a file, just as it means standard input for import.
func TestExportToStandardOutput(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.a", "1")
	t.Cleanup(func() { os.Remove("-") })
	for _, to := range []string{"", " -"} {
		var out, stderr bytes.Buffer
		code := transfer.Export(t.Context(), strings.Fields("-s "+n.NATSURL()+" app.>"+to), &out, &stderr)
		if want := "{\n  \"a\": 1\n}\n"; code != cli.OK || out.String() != want || stderr.Len() > 0 {
			t.Errorf("export%s: exit code %d, stdout %q, stderr %q; want %q", to, code, &out, &stderr, want)
		}
	}
}

// The commands that a rejected import recommends deliver the file byte for byte.
func TestImportNamesAWayThatWorks(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for name, text := range map[string]string{
		"profiles.yaml": "port: 80\n---\nspring.config.activate.on-profile: dev\nport: 81\n",
		"secret.yaml":   "url: !secret url\n",
		"list.yaml":     "- alias: on\n",
		"list.json":     "[1]",
		"rails.yml":     "pool: <%= ENV.fetch(\"POOL\") { 5 } %>\n",
		"app.ini":       "[db]\n",
		"nginx.conf":    "listen 80;\n",
		"app.env":       "DAY=$(date)\n",
	} {
		path := clitest.TempFile(t, name, text)
		c := clitest.StartReading(t, transfer.Import, nil, n.NATSURL(), path, "--prefix", "app", "--typed")
		c.Wait()
		want := fmt.Sprintf("watchcast put app.%s --file %s && watchcast sync 'app.>' DIR/", name, cli.ShellQuote(path))
		if !strings.Contains(c.Stderr.String(), want) || keyfile.FileName(keyfile.Short("app.>", "app."+name)) != name {
			t.Errorf("%s: import printed %q, want %q", name, c.Stderr, want)
		}
	}
}

// TestImportDoesNotRecommendStoringABrokenFile: the error names the line to fix, and nothing else.
func TestImportDoesNotRecommendStoringABrokenFile(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for name, text := range map[string]string{
		"app.yaml": "port: 80\n host: db1\n",
		"app.json": "{\n\"port\" 80}",
		"app.toml": "port = 80\nhost db1\n",
	} {
		c := clitest.StartReading(t, transfer.Import, nil, n.NATSURL(), clitest.TempFile(t, name, text), "--prefix", "app")
		if code, stderr := c.Wait(), c.Stderr.String(); code != cli.Usage || !strings.Contains(stderr, "line 2") || strings.Contains(stderr, "--file") {
			t.Errorf("%s: exit code %d, stderr %q; want a usage error for line 2, without --file", name, code, stderr)
		}
	}
}

// TestStaleExportIncludesTTLs: otherwise an import of that file would make a service's registration
// permanent.
func TestStaleExportIncludesTTLs(t *testing.T) {
	t.Parallel()
	url := clitest.StartNode(t).NATSURL()
	keystest.Open(t, "-s", url).Run(cli.OK, "put", "svc.web", "here", "--ttl", "1h")
	var stdout, stderr strings.Builder
	code := transfer.Export(t.Context(), []string{"svc.>", "-s", url, "--stale", "--with-ttl"}, &stdout, &stderr)
	if code != cli.OK || stderr.Len() > 0 || !strings.Contains(stdout.String(), "$ttl") {
		t.Errorf("exit code %d, stdout %q, stderr %q; want the TTL, and no warning", code, &stdout, &stderr)
	}
}
