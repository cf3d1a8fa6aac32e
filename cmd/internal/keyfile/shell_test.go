package keyfile

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// A shell that sources a .env file gets the exact values, and executes no part of them.
func TestShellReadsEnvFiles(t *testing.T) {
	isText := func(s string) bool { return !strings.Contains(s, "\x00") && strings.ToValidUTF8(s, "") == s }
	values := rapid.SliceOfN(anyText().Filter(isText), 500, 500).Example(1)
	values = append(values, "$(touch owned)", "`touch owned`", "'; touch owned; '", "it's $HOME", "a\\", "\n", "\\'\"")
	var entries []Entry
	var script, want strings.Builder
	script.WriteString(". ./app.env\n")
	for i, value := range values {
		e := Entry{Key: fmt.Sprintf("v%d", i), Value: []byte(value)}
		entries = append(entries, e)
		fmt.Fprintf(&script, "printf '%%s|' \"$V%d\"\n", i)
		want.WriteString(value + "|")
	}
	data, err := Encode(Env, entries)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "app.env"), data, 0o600); err != nil {
		t.Fatal(err)
	}
	shell := exec.Command("sh", "-c", script.String())
	shell.Dir = dir
	out, err := proctest.CombinedOutput(shell)
	if err != nil || string(out) != want.String() {
		t.Errorf("the shell read different values (%v):\n%q\nwant\n%q", err, out, want.String())
	}
	if files, _ := os.ReadDir(dir); len(files) != 1 {
		t.Errorf("the shell executed part of a value; the directory contains %v", files)
	}
}
