//go:build unix

package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"unicode"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestFileNamesStayText: no file name can control the terminal, or start a line of its own.
func TestFileNamesStayText(t *testing.T) {
	t.Setenv("NATS_URL", startNode(t))
	t.Chdir(t.TempDir())
	const odd = "a\x1b[2J\r\n\u009b\u202eb"
	for name, text := range map[string]string{"broken/" + odd + ".json": "{", "hidden/." + odd: "1", "hidden/k": "1"} {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		clitest.WriteFile(t, name, text)
	}
	for _, args := range [][]string{
		{"deploy", "broken", "--prefix", "app", "--dry-run"},
		{"import", "hidden", "--prefix", "app"},
		{"import", "broken/" + odd + ".json", "--prefix", "app"},
		{"export", "app.>", odd + ".json"},
		{"sync", "app.>", odd + ".env", "--once"},
		{"sync", "app.>", odd + "/missing/k.env", "--once"},
		{"put", "k", "--file", odd},
		{"get", "k", "--backup", odd},
		{"restore", odd, "--only", "k"},
		{"node", "--config", odd},
	} {
		var stdout, stderr bytes.Buffer
		dispatch(t.Context(), args, &stdout, &stderr)
		said := stderr.String()
		isControl := func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }
		if strings.ContainsFunc(stdout.String()+said, isControl) || strings.Contains(said, "\n\\u009b") {
			t.Errorf("%q printed %q and %q", args, stdout.String(), said)
		}
	}
}

func TestAdviceForAnEmptyTreeIsQuoted(t *testing.T) {
	t.Setenv("NATS_URL", startNode(t))
	var stdout, stderr bytes.Buffer
	dispatch(t.Context(), []string{"import", "--delete", t.TempDir(), "--prefix", "it's"}, &stdout, &stderr)
	if want := `watchcast delete --all 'it'\''s.>'`; !strings.Contains(stderr.String(), want) {
		t.Errorf("import printed %q; want %s", stderr.String(), want)
	}
}

func TestShellReadsAdviceBack(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"", "app.>", "it's $HOME", "a\\n'\n\x1b[2J7\x9bé"} {
		word := cli.ShellQuote(text)
		got, err := exec.Command("bash", "-c", "printf %s "+word).Output()
		if err != nil || string(got) != text || cli.Printable(word) != word {
			t.Errorf("the shell reads %q as %q, %v; want %q", word, got, err, text)
		}
	}
}
