package planner

import (
	"slices"

	"github.com/watchcast/watchcast/internal/kv/form"
)

const (
	// firstRank leaves room for entries that are later added at the top.
	firstRank = 1 << 20
	// usualStep is the distance between the ranks of new entries, if there is room.
	usualStep = 1 << 12
	// leastSpreadStep is the distance that keys get when they must make room for others.
	leastSpreadStep = 32
	// maxRanked is the number of keys for which such distances fit.
	maxRanked = 1 << 16
)

// storedRank is the place and the revision of a stored key. It is zero for a new key.
type storedRank struct {
	place    form.Place
	revision uint64
}

// assignRanks returns ascending ranks for up to [maxRanked] keys, which are in their wanted order.
// It keeps as many stored ranks as it can, and changes a neighbor's only if a gap has run out.
func assignRanks(stored []storedRank) []form.Place {
	ranks := longestAscending(stored)
	gapEnd := func(i int) int {
		for i < len(ranks) && ranks[i] == 0 {
			i++
		}
		return i
	}
	for start := 0; start < len(ranks); start++ {
		end := gapEnd(start)
		if end == start {
			continue
		}
		first, step := spread(ranks, start, end)
		if newerBelow, newerAbove := newerNeighbor(stored, start, end); step >= 16 && (newerBelow || newerAbove) {
			// Entries tend to be added next to the last one that was, so leave most of the gap on the other side.
			step /= 8
			first = ranks[start-1] + step
			if newerAbove {
				first = ranks[end] - step*form.Place(end-start)
			}
		}
		for width := 1; step == 0 || width > 1 && step < leastSpreadStep; width *= 2 {
			start, end = max(start-width, 0), gapEnd(min(end+width, len(ranks)))
			first, step = spread(ranks, start, end)
		}
		for i := start; i < end; i++ {
			ranks[i] = first + step*form.Place(i-start)
		}
		start = end
	}
	return ranks
}

// spread returns evenly spaced ranks for ranks[start:end] that fit between their neighbors. The step
// is 0 if there is no room.
func spread(ranks []form.Place, start, end int) (first, step form.Place) {
	low, high, parts := form.Place(0), form.MaxRank+1, form.Place(end-start+1)
	if start > 0 {
		low = ranks[start-1]
	}
	if end < len(ranks) {
		high = ranks[end]
	}
	switch {
	case start == 0 && end == len(ranks):
		step = usualStep
		for step*parts > high-firstRank {
			step /= 2
		}
		return firstRank, step
	case start == 0:
		step = min(usualStep, high/parts)
		return high - step*(parts-1), step
	case end == len(ranks):
		step = min(usualStep, (high-low)/parts)
	default:
		step = (high - low) / parts
	}
	return low + step, step
}

// newerNeighbor reports which of the keys around stored[start:end] was written later, if it has two.
func newerNeighbor(stored []storedRank, start, end int) (below, above bool) {
	if start == 0 || end == len(stored) {
		return false, false
	}
	return stored[start-1].revision > stored[end].revision, stored[start-1].revision < stored[end].revision
}

// longestAscending returns the most stored ranks that are already in ascending order, and 0 for each
// other key.
func longestAscending(stored []storedRank) []form.Place {
	var ends []int // for each length, the key with the lowest rank that ends such a sequence
	previous := make([]int, len(stored))
	for i, key := range stored {
		if !key.place.IsRank() {
			continue
		}
		length, _ := slices.BinarySearchFunc(ends, key.place, func(end int, p form.Place) int { return int(stored[end].place) - int(p) })
		if length > 0 {
			previous[i] = ends[length-1]
		}
		if length == len(ends) {
			ends = append(ends, i)
		} else {
			ends[length] = i
		}
	}
	ranks := make([]form.Place, len(stored))
	if len(ends) > 0 {
		for n, i := len(ends), ends[len(ends)-1]; n > 0; n, i = n-1, previous[i] {
			ranks[i] = stored[i].place
		}
	}
	return ranks
}
