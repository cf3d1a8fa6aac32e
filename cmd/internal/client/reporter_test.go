package client

import (
	"testing"

	"github.com/watchcast/watchcast/nats"
)

// TestFreshIsSaid: the message has the revision, unless the watch is raw and knows none.
func TestFreshIsSaid(t *testing.T) {
	var out syncBuffer
	say := newReporter("subscriber", &out)
	say.update(nats.Update{Kind: nats.Fresh, Revision: 12})
	say.update(nats.Update{Kind: nats.Fresh})
	if want := "subscriber: up to date again, at revision 12\nsubscriber: receiving published changes again\n"; out.String() != want {
		t.Errorf("said %q; want %q", out.String(), want)
	}
}
