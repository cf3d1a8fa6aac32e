package keys

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestImportOfAnotherFormat: standard input is JSON unless --format says otherwise, and the error names that flag.
func TestImportOfAnotherFormat(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for _, c := range []struct {
		flags, text string
		code        int
		want        string
	}{
		{"", "a: 1\n", cli.Usage, "if it is not JSON, give --format yaml, toml, env or properties"},
		{"", "{a: 1}\n", cli.Usage, "if it is not JSON, give --format yaml, toml, env or properties"},
		{"--format yaml --prefix app --typed", "a: 1\n", cli.OK, "1 key written"},
	} {
		var out bytes.Buffer
		code := Import(t.Context(), strings.Fields("-s "+n.NATSURL()+" - "+c.flags), strings.NewReader(c.text), &out, &out)
		if code != c.code || !strings.Contains(out.String(), c.want) || strings.Count(out.String(), "\n") != 1 {
			t.Errorf("%q %s: exit code %d, said %q; want %d, %q", c.text, c.flags, code, &out, c.code, c.want)
		}
	}
}

// TestExportToStandardOutput: a dash is standard output, as it is standard input for an import, and no file.
func TestExportToStandardOutput(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.a", "1")
	t.Cleanup(func() { os.Remove("-") })
	for _, to := range []string{"", " -"} {
		var out, said bytes.Buffer
		code := Export(t.Context(), strings.Fields("-s "+n.NATSURL()+" app.>"+to), &out, &said)
		if want := "{\n  \"a\": \"1\"\n}\n"; code != cli.OK || out.String() != want || said.Len() > 0 {
			t.Errorf("export%s: exit code %d, printed %q, said %q; want %q", to, code, &out, &said, want)
		}
	}
}
