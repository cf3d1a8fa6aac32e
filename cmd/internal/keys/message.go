package keys

import (
	"context"
	"fmt"

	"github.com/watchcast/watchcast/nats"
)

const maxMessageBytes = 256

// messageFlag is for the commands that write keys.
type messageFlag struct {
	Message string `short:"m" env:"-" placeholder:"TEXT" help:"Store this message with the change, for watchcast history; at most 256 bytes."`
}

// Validate rejects a message that a node would reject.
func (f messageFlag) Validate() error {
	if len(f.Message) > maxMessageBytes {
		return fmt.Errorf("--message is %d bytes long; shorten it to %d", len(f.Message), maxMessageBytes)
	}
	return nil
}

// withMessage returns the context for the command's writes.
func (f messageFlag) withMessage(ctx context.Context) context.Context {
	return nats.WithMessage(ctx, f.Message)
}
