package cli

import (
	"context"
	"fmt"
	"io"

	"github.com/alecthomas/kong"
)

// Describe returns the description, arguments and flags of a command, or nil if the command does
// not parse its arguments with this package. It runs the command with --help, which has no other
// effect.
func Describe(ctx context.Context, command func(ctx context.Context, args []string, stdout, stderr io.Writer) int) *kong.Application {
	var r modelRecorder
	command(ctx, []string{"--help"}, &r, io.Discard)
	return r.model
}

// afterDashes is what commands accept after --. They remove it before parsing, so the parser's
// model lacks it.
var afterDashes = map[string]string{
	"watchcast hold":  " [-- COMMAND ...]",
	"watchcast lock":  " -- PROGRAM ...",
	"watchcast run":   " [-- COMMAND ...]",
	"watchcast sync":  " [-- COMMAND ...]",
	"watchcast watch": " [-- COMMAND ...]",
}

// Synopsis returns what follows a command's name in its usage line.
func Synopsis(app *kong.Application) string {
	if len(app.Positional) == 1 && app.Positional[0].Name == "command" { // without --, its flags would be parsed as ours
		return " [flags] -- " + app.Positional[0].Summary()
	}
	if len(app.Positional) == 2 && app.Positional[1].Name == "path" && app.Positional[1].IsSlice() { // the parser can only repeat its last argument
		return " <pattern> ... <path> [flags]" + afterDashes[app.Name]
	}
	return app.Summary() + afterDashes[app.Name]
}

func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	fmt.Fprintf(ctx.Stdout, "Usage: %s%s\n", ctx.Model.Name, Synopsis(ctx.Model))
	return kong.DefaultHelpPrinter(options, ctx)
}

// modelRecorder stands in for standard output. It discards the help, and [Read] stores the parser's
// model in it.
type modelRecorder struct{ model *kong.Application }

func (*modelRecorder) Write(p []byte) (int, error) { return len(p), nil }
