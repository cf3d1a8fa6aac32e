package cli

import (
	"context"
	"io"

	"github.com/alecthomas/kong"
)

// Describe returns the description, arguments and flags of a command, or nil if the command does not
// parse its arguments with this package. It runs the command with --help, which has no other effect.
func Describe(ctx context.Context, command func(ctx context.Context, args []string, stdout, stderr io.Writer) int) *kong.Application {
	var r modelRecorder
	command(ctx, []string{"--help"}, &r, io.Discard)
	return r.model
}

// modelRecorder stands in for standard output. It discards the help, and [Read] stores the parser's model in it.
type modelRecorder struct{ model *kong.Application }

func (*modelRecorder) Write(p []byte) (int, error) { return len(p), nil }
