package kvapi

import (
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// Streams take turns, so one may have sent an import and its revert before the next starts.
func TestLargeBatchesAreEncodedOnce(t *testing.T) {
	var s streams
	encode := func(e *fanout.Event) *byte { return &s.nextPiece(e, new(lineOf(e).pieces()))[0] }
	for round := range uint64(2) {
		sent := make(map[*fanout.Event]*byte)
		for revision := 2*round + 1; revision <= 2*round+2; revision++ {
			for i := range uint32(protocol.MaxLargeOperations) {
				e := &fanout.Event{Op: fanout.Put, Key: "k", Revision: revision, Batch: i, BatchSize: protocol.MaxLargeOperations}
				sent[e] = encode(e)
			}
		}
		for e, text := range sent {
			if encode(e) != text {
				t.Fatalf("change %d of revision %d was encoded again", e.Batch, e.Revision)
			}
		}
	}
}
