package node

import (
	"maps"
	"math"
	"slices"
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
// tell which are, because it sees only the matching keys. The result is "" where there is no evidence either way.
func findContinued(t fsm.Timeline, revisions [][]fsm.KeyVersion, before uint64, turn fsm.Turn) ([]string, error) {
	candidate, summaries := make([]bool, len(revisions)), make(map[uint64]*batchSummary)
	newer := fsm.Version{Revision: before}
	for i, versions := range revisions {
		v := versions[0].Version
		near := i == 0 && before != 0 || i > 0 && v.Author == newer.Author && newer.Time.Sub(v.Time) < maxBatchesApart
		if near && newer.Revision-v.Revision < uint64(maxBatches-len(summaries)) {
			candidate[i] = true
			for r := v.Revision; r <= newer.Revision; r++ {
				summaries[r] = &batchSummary{rewritten: math.MaxUint64}
			}
		}
		newer = v
	}
	var next fsm.KeyVersion
	err := t.ScanAll(slices.Sorted(maps.Keys(summaries)), turn, func(v fsm.KeyVersion) {
		if b, size := summaries[v.Revision], len(v.Key)+len(v.Value); b != nil {
			b.author, b.time = v.Author.Name, v.Time
			b.count, b.size, b.largest = b.count+1, b.size+size, max(b.largest, size)
			if next.Key == v.Key && next.Author == v.Author {
				b.rewritten = min(b.rewritten, next.Revision)
			}
		}
		next = v
	})
	continued := make([]string, len(revisions))
	to := before
	end, possibleEnd := before, before // the last batch of the write, without and with those that only may belong to it
	for i, versions := range revisions {
		from := versions[0].Revision
		if candidate[i] {
			continued[i] = linkBatches(summaries, from, to)
		}
		switch b := summaries[from]; { // a write changes each key once
		case continued[i] == "":
			end, possibleEnd = from, from
		case b.rewritten <= end || b.rewritten <= possibleEnd && continued[i] == batches.MaybeContinued:
			continued[i], end, possibleEnd = batches.NotContinued, from, from
		case continued[i] == batches.MaybeContinued:
			end = from
		}
		to = from
	}
	return continued, err
}

// linkBatches returns "" unless full batches of one author lead from one revision to another. An import sends a large value
// as an ordinary put, so such a link is only a possibility.
func linkBatches(summaries map[uint64]*batchSummary, from, to uint64) string {
	last, link := summaries[from], batches.Continued
	for r := from + 1; r <= to; r++ {
		switch b := summaries[r]; {
		case b.count == 0 || b.author != last.author:
		case b.count == 1 && r < to && !batches.IsFull(1, b.size, b.size): // another process may have the same author
		case b.time.Sub(last.time) < batches.MaxPause && batches.IsFull(last.count, last.size, b.largest):
			if !batches.LooksFull(last.count, last.size, last.largest) {
				link = batches.MaybeContinued
			}
			last = b
		default:
			return ""
		}
	}
	if last != summaries[to] {
		return ""
	}
	return link
}
