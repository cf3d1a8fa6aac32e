package node

import (
	"math"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/batches"
)

// Limits of the search for the batches of one write.
const (
	maxBatchesApart = time.Minute // between two batches with matching keys
	maxBatches      = 1 << 16     // revisions that one page examines
)

// batchSummary describes all changes of one revision.
type batchSummary struct {
	author               string
	time                 time.Time
	count, size, largest int
	rewritten            uint64 // the first revision at which its author changed one of its keys again
}

// findContinued reports for each revision of a page whether it belongs to the same large write as the next newer one, which
// for the first is before. The log does not record that, but only the last batch of a write is not full. A client cannot
// tell which are, because it sees only the matching keys. The result is nil where there is no evidence either way.
func findContinued(t fsm.Timeline, revisions [][]fsm.KeyVersion, before uint64, turn fsm.Turn) ([]*bool, error) {
	candidate, summaries := make([]bool, len(revisions)), make(map[uint64]*batchSummary)
	newer, lowest := fsm.Version{Revision: before}, uint64(math.MaxUint64)
	for i, versions := range revisions {
		v := versions[0].Version
		near := i == 0 && before != 0 || i > 0 && v.Author == newer.Author && newer.Time.Sub(v.Time) < maxBatchesApart
		if near && newer.Revision-v.Revision < uint64(maxBatches-len(summaries)) {
			candidate[i], lowest = true, v.Revision
			for r := v.Revision; r <= newer.Revision; r++ {
				summaries[r] = &batchSummary{rewritten: math.MaxUint64}
			}
		}
		newer = v
	}
	var next fsm.KeyVersion
	err := t.ScanAll(lowest, turn, func(v fsm.KeyVersion) {
		if b, size := summaries[v.Revision], len(v.Key)+len(v.Value); b != nil {
			b.author, b.time = v.Author.Name, v.Time
			b.count, b.size, b.largest = b.count+1, b.size+size, max(b.largest, size)
			if next.Key == v.Key && next.Author == v.Author {
				b.rewritten = min(b.rewritten, next.Revision)
			}
		}
		next = v
	})
	continued := make([]*bool, len(revisions))
	to, end := before, before // end is the last known batch of the write
	for i, versions := range revisions {
		from := versions[0].Revision
		switch {
		case !candidate[i] || !isOneWrite(summaries, from, to):
			end = from
		case summaries[from].rewritten <= end: // a write changes each key once
			continued[i], end = new(false), from
		default:
			continued[i] = new(true)
		}
		to = from
	}
	return continued, err
}

// isOneWrite reports whether full batches of one author lead from one revision to another.
func isOneWrite(summaries map[uint64]*batchSummary, from, to uint64) bool {
	last := summaries[from]
	for r := from + 1; r <= to; r++ {
		switch b := summaries[r]; {
		case b.count == 0 || b.author != last.author:
		case b.count == 1 && r < to && !batches.IsFull(1, b.size, b.size): // another process may have the same author
		case b.time.Sub(last.time) < batches.MaxPause && batches.IsFull(last.count, last.size, b.largest):
			last = b
		default:
			return false
		}
	}
	return last == summaries[to]
}
