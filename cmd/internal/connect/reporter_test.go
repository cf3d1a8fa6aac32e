package connect

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
)

// TestFreshMessage: the message includes the revision, unless the watch is raw and has none.
func TestFreshMessage(t *testing.T) {
	var out strings.Builder
	reporter := NewReporter("subscriber", &out)
	reporter.PrintUpdate(nats.Update{Kind: nats.Fresh, Revision: 12})
	reporter.PrintUpdate(nats.Update{Kind: nats.Fresh})
	if want := "subscriber: up to date again, at revision 12\nsubscriber: receiving published changes again\n"; out.String() != want {
		t.Errorf("printed %q; want %q", out.String(), want)
	}
}
