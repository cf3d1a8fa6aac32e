package fsm

import (
	"cmp"
	"slices"
)

// recent finds the newest revisions whose versions fit in a given size. The result depends only on
// the versions in the history, so a replica that has loaded a snapshot gets the same one.
type recent struct {
	revisions []revisionSize // ascending
	empty     int            // how many of them have lost all their versions

	// The last result of before, from which the next one is usually a step away.
	start int   // index in revisions
	bytes int64 // size of revisions[start:]
}

// revisionSize is the total size of the versions that entered the history at a revision.
type revisionSize struct {
	revision uint64
	bytes    int64
}

// add counts a version. Its revision must not be below any earlier one.
func (r *recent) add(revision uint64, bytes int64) {
	last := len(r.revisions) - 1
	switch {
	case last < 0 || r.revisions[last].revision < revision:
		r.revisions = append(r.revisions, revisionSize{revision: revision})
		last++
	case r.revisions[last].bytes == 0:
		r.empty--
	}
	r.grow(last, bytes)
}

// remove is the reverse of add, for any version.
func (r *recent) remove(revision uint64, bytes int64) {
	i := r.indexOf(revision)
	r.grow(i, -bytes)
	if r.revisions[i].bytes > 0 {
		return
	}
	r.empty++
	if r.empty > len(r.revisions)/2 {
		kept := slices.DeleteFunc(r.revisions, func(s revisionSize) bool { return s.bytes == 0 })
		*r = recent{revisions: kept, start: len(kept)}
	}
}

// indexOf returns the place of a revision that has a version.
func (r *recent) indexOf(revision uint64) int {
	i, _ := slices.BinarySearchFunc(r.revisions, revision, func(s revisionSize, revision uint64) int {
		return cmp.Compare(s.revision, revision)
	})
	return i
}

func (r *recent) grow(i int, bytes int64) {
	r.revisions[i].bytes += bytes
	if i >= r.start {
		r.bytes += bytes
	}
}

// before returns the newest revision whose versions, together with all later ones, exceed limit.
// There must be one.
func (r *recent) before(limit int64) uint64 {
	for r.bytes > limit {
		r.bytes -= r.revisions[r.start].bytes
		r.start++
	}
	for r.bytes+r.revisions[r.start-1].bytes <= limit {
		r.start--
		r.bytes += r.revisions[r.start].bytes
	}
	return r.revisions[r.start-1].revision
}
