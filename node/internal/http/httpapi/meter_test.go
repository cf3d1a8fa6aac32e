package httpapi

import (
	"strconv"
	"testing"

	"github.com/watchcast/watchcast/internal/admin/census"
)

// TestSampleIsBounded: a client that puts a request ID into its name is still counted, by its
// address.
func TestSampleIsBounded(t *testing.T) {
	t.Parallel()
	s, tally := &Server{}, census.Tally{}
	s.Sample(tally, func() {
		for i := range maxSenders + 100 {
			s.limit.meter.count(&sender{address: "127.0.0.1:1", agent: strconv.Itoa(i)}, 1, 0, 0)
		}
	})
	if rest := tally.Of(census.Identity{Via: "HTTP", Address: "127.0.0.1"}); len(tally) != maxSenders+1 || rest.Requests != 100 {
		t.Errorf("%d clients, and %v requests without a name; want %d and 100", len(tally), rest.Requests, maxSenders+1)
	}
}
