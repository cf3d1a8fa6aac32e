package request

import (
	"context"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/nats"
)

// MessageFlag is for the commands that write keys.
type MessageFlag struct {
	Message string `short:"m" env:"-" placeholder:"TEXT" help:"Store this message with the change, for watchcast history; at most 256 bytes."`
}

// Validate rejects a message that a node would reject.
func (f MessageFlag) Validate() error {
	return authorname.CheckMessage(strings.Join(strings.Fields(f.Message), " ")) // as WithMessage sends it
}

// WithMessage returns the context for the command's writes.
func (f MessageFlag) WithMessage(ctx context.Context) context.Context {
	return nats.WithMessage(ctx, f.Message)
}
