package keys

import (
	"context"
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// messageFlag is for the commands that write keys.
type messageFlag struct {
	Message string `short:"m" env:"-" placeholder:"TEXT" help:"Store this message with the change, for watchcast history; at most 256 bytes."`
}

// Validate rejects a message that a node would reject.
func (f messageFlag) Validate() error {
	return authorname.CheckMessage(strings.Join(strings.Fields(f.Message), " ")) // as WithMessage sends it
}

// explainMessageRejection rewords the error of a node of 0.20, which names a header instead of the flag.
func explainMessageRejection(rejection *nats.Error) {
	if rejection.Code == nats.CodeBadRequest && strings.Contains(rejection.Description, fmt.Sprintf("header %q is not supported", protocol.HeaderMessage)) {
		rejection.Code, rejection.Description = nats.CodeOldMember, "the cluster cannot store messages yet, so nothing was changed; omit -m until all nodes run 0.21"
	}
}

// withMessage returns the context for the command's writes.
func (f messageFlag) withMessage(ctx context.Context) context.Context {
	return nats.WithMessage(ctx, f.Message)
}
