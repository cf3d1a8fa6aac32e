package main

import (
	"context"
	"embed"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

const completionText = `Usage: watchcast completion bash|zsh|fish

Prints a shell completion script for watchcast's commands and flags.

  source <(watchcast completion bash)  # in ~/.bashrc
  source <(watchcast completion zsh)   # in ~/.zshrc, after compinit
  watchcast completion fish | source   # in ~/.config/fish/config.fish

The Debian package installs these scripts.
`

var shells = []string{"bash", "zsh", "fish"}

//go:embed completion
var scripts embed.FS

// completion prints a shell's completion script. The script calls "watchcast completion words" with
// the words between the program name and the cursor, the last of which may be empty. The output
// lists the candidates for that word, one per line.
func completion(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	switch {
	case len(args) > 0 && args[0] == "words":
		for _, word := range candidates(ctx, args[1:]) {
			fmt.Fprintln(stdout, word)
		}
		return cli.OK
	case len(args) == 1 && slices.Contains(shells, args[0]):
		script, err := scripts.ReadFile("completion/" + args[0])
		if err == nil {
			_, err = stdout.Write(script)
		}
		if err != nil {
			fmt.Fprintln(stderr, "watchcast completion:", err)
			return cli.Failed
		}
		return cli.OK
	case len(args) == 1 && (args[0] == "--help" || args[0] == "-h"):
		fmt.Fprint(stdout, completionText)
		return cli.OK
	}
	fmt.Fprintln(stderr, "watchcast completion: pass bash, zsh or fish; see watchcast completion --help")
	return cli.Usage
}

// candidates returns the completions of the last word. There are none for files or keys.
func candidates(ctx context.Context, words []string) []string {
	if len(words) < 2 {
		return append(slices.Clone(commands), "help", "--help", "--version")
	}
	name, last := words[0], words[len(words)-1]
	switch {
	case name == "help" && len(words) == 2:
		return commands
	case name == "completion" && len(words) == 2:
		return shells
	case !strings.HasPrefix(last, "-") || slices.Contains(words, "--"): // the words after -- belong to another program
		return nil
	}
	command := commandOf(name)
	if command == nil {
		return nil
	}
	app := cli.Describe(ctx, command)
	if app == nil {
		return nil
	}
	var flags []string
	for _, f := range app.Flags {
		if !f.Hidden {
			flags = append(flags, "--"+f.Name)
		}
	}
	return flags
}
