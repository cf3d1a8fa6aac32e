// Package keysummary summarizes a set of keys in a small bitmap, from which a watch can tell that
// none of them matches its pattern. Beacons carry such bitmaps, so the layout is part of the
// protocol; see docs/internals/client-protocol.md.
//
// A key sets one bit for each of its first three prefixes: a, a.b and a.b.c. Each depth has its own
// bits, so thousands of changes under one prefix do not hide that another prefix has none.
package keysummary

import (
	"iter"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
)

const (
	depths       = 3
	bitsPerDepth = 256

	// Bits is the size of a bitmap.
	Bits = depths * bitsPerDepth
)

// Positions yields the bits for the subject form of a key, or for the tokens of a pattern before
// its first wildcard.
func Positions(form string) iter.Seq[int] {
	return func(yield func(int) bool) {
		hash := uint32(2166136261) // FNV-1a
		for depth, rest := 0, form; depth < depths && rest != ""; depth++ {
			var token string
			token, rest, _ = strings.Cut(rest, ".")
			if token == "*" || token == ">" {
				return
			}
			for i := range len(token) {
				hash = (hash ^ uint32(token[i])) * 16777619
			}
			hash = (hash ^ '.') * 16777619
			if !yield(depth*bitsPerDepth + int((hash^hash>>16)%bitsPerDepth)) {
				return
			}
		}
	}
}

// Bitmap returns the bitmap with the bits for which isSet returns true, or nil if there are none.
func Bitmap(isSet func(position int) bool) (bitmap []byte) {
	for position := range Bits {
		if !isSet(position) {
			continue
		}
		if bitmap == nil {
			bitmap = make([]byte, Bits/8)
		}
		bitmap[position/8] |= 1 << (position % 8)
	}
	return bitmap
}

// Pattern holds the bits that every key of a pattern sets.
type Pattern []int

// NewPattern returns the bits of a valid pattern.
func NewPattern(pattern string) Pattern {
	return slices.Collect(Positions(fanout.PlainBlanks(pattern)))
}

// MayMatch reports whether a key in the bitmap may match the pattern. It returns true for a bitmap
// of an unknown size.
func (p Pattern) MayMatch(bitmap []byte) bool {
	if len(bitmap) != Bits/8 {
		return len(bitmap) > 0
	}
	return !slices.ContainsFunc(p, func(position int) bool { return bitmap[position/8]&(1<<(position%8)) == 0 })
}
