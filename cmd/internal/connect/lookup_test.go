package connect

import (
	"io"
	"testing"

	natsgo "github.com/nats-io/nats.go"
)

// TestCommandsLeaveNamesToTheDialer: nats.go's own lookup would make every reconnect wait for DNS.
func TestCommandsLeaveNamesToTheDialer(t *testing.T) {
	options, err := (&ServerFlags{InboxPrefix: defaultInbox}).options(NewReporter("get", io.Discard))
	if err != nil {
		t.Fatal(err)
	}
	var o natsgo.Options
	for _, option := range options {
		if err := option(&o); err != nil {
			t.Fatal(err)
		}
	}
	if !o.SkipHostLookup {
		t.Error("SkipHostLookup is not set")
	}
}
