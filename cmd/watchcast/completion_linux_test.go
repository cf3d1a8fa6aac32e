package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// TestCompletionInBash runs the script in bash, and completes lines as bash does when Tab is
// pressed. The tests of the Debian package cover zsh and fish.
func TestCompletionInBash(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.Symlink(self, filepath.Join(dir, "watchcast")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "state.backup"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		line string // text before the cursor
		want string
	}{
		{"watchcast w", "watch"},
		{"watchcast pro", "promote"},
		{"watchcast help compl", "completion"},
		{"watchcast completion ", "bash zsh fish"},
		{"watchcast put mykey hello --if", "--if-rev"},
		{"watchcast node --nats-publisher-n", "--nats-publisher-nkey"},
		{"watchcast members --http-t", "--http-token-file --http-tls-cert"},
		{"watchcast restore ", ""},
		{"watchcast watch mykey -- ls -", ""},
		{"watchcast nothing --", ""},
	} {
		words := strings.Split(c.line, " ")
		bash := exec.Command("bash", "--norc", "-c", `
			source <(watchcast completion bash)
			complete -p watchcast >/dev/null || exit
			COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
			_watchcast "$1" "${@: -1}" "${@: -2:1}"
			echo "${COMPREPLY[@]}"`, "bash")
		bash.Args = append(bash.Args, words...)
		bash.Dir = dir
		bash.Env = append(os.Environ(), clitest.AsProgram, "PATH="+dir+":"+os.Getenv("PATH"))
		out, err := proctest.CombinedOutput(bash)
		if got := strings.TrimSuffix(string(out), "\n"); err != nil || got != c.want {
			t.Errorf("%q is completed with %q, %v; want %q", c.line, got, err, c.want)
		}
	}
}

// TestEveryCommandIsCompleted: the names and flags of all commands are candidates.
func TestEveryCommandIsCompleted(t *testing.T) {
	t.Parallel()
	for _, name := range commands {
		if !slices.Contains(candidates(t.Context(), []string{""}), name) {
			t.Errorf("%s is not offered", name)
		}
		if flags := candidates(t.Context(), []string{name, "-"}); name != "completion" && len(flags) < 2 {
			t.Errorf("the only flags offered for %s are %q", name, flags)
		}
	}
}

// TestCompletionBadInput: an unknown or missing shell is rejected.
func TestCompletionBadInput(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"completion"}, {"completion", "tcsh"}, {"completion", "bash", "zsh"}} {
		var stdout, stderr bytes.Buffer
		code := dispatch(t.Context(), args, &stdout, &stderr)
		if code != cli.Usage || stdout.Len() > 0 || !strings.Contains(stderr.String(), "pass bash, zsh or fish") {
			t.Errorf("%q: exit code %d, stdout %q, stderr %q; want a usage error that lists the shells", args, code, &stdout, &stderr)
		}
	}
}
