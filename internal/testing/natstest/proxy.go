package natstest

import (
	"testing"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

// Proxy is the faulty link between clients and a NATS server.
type Proxy = faultnet.Link

// The directions of a [Proxy].
const (
	ToBroker = faultnet.ToServer
	ToClient = faultnet.ToClient
)

// StartProxy starts a link to the NATS server at target. It runs until the test ends.
func StartProxy(t testing.TB, target string) *Proxy {
	t.Helper()
	return faultnet.NewLink(t, target)
}
