package service

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// ConnOptions returns the options that the connection of a [Service] or a [Replica] needs. With them the
// connection closes itself when a write fails: the write may have been a subscription, and without it a
// leader would receive no requests. For the same reason the connection reconnects quickly.
//
// For a NATS server in the same process, add [protocol.InProcess]. An error handler ([nats.ErrorHandler])
// must come before these options.
func ConnOptions() []nats.Option {
	return []nats.Option{protocol.FailStop(), nats.ReconnectWait(50 * time.Millisecond), withoutRefusals()}
}
