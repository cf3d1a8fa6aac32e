package connect

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
)

// TestFreshIsSaid: the message has the revision, unless the watch is raw and knows none.
func TestFreshIsSaid(t *testing.T) {
	var out strings.Builder
	reporter := NewReporter("subscriber", &out)
	reporter.PrintUpdate(nats.Update{Kind: nats.Fresh, Revision: 12})
	reporter.PrintUpdate(nats.Update{Kind: nats.Fresh})
	if want := "subscriber: up to date again, at revision 12\nsubscriber: receiving published changes again\n"; out.String() != want {
		t.Errorf("said %q; want %q", out.String(), want)
	}
}
