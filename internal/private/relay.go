package private

import "context"

// Relay is the method relay of writer, a *fanout.MirrorWriter. source is a *fanout.Mirror.
var Relay func(ctx context.Context, writer, source any) error
