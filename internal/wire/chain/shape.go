package chain

import (
	"hash/maphash"
	"iter"
	"strings"
)

// Shape is a way to group keys, for the patterns that no prefix of up to [MaxTokens] describes. An
// event can have a link for its key's group in each shape, in this order:
//
//	0       the same tokens apart from the last, as for svc.*
//	1       the same second token, as for *.eu.>
//	2, 3    the same first token, and the same third or fourth, as for app.*.eu.>
//	4 to 7  the same prefix of five to eight tokens
//
// From 1 on, a shape has the number of the last token that it compares, and applies only to the keys
// that continue after that token.
type Shape int

const maxShape = 7

// Groups yields the shapes that apply to a key's subject form, each with a hash of the key's group.
func Groups(seed maphash.Seed, form string) iter.Seq2[Shape, uint64] {
	return func(yield func(Shape, uint64) bool) {
		parent := form[:strings.LastIndexByte(form, '.')+1]
		if !yield(0, maphash.String(seed, parent)) {
			return
		}
		var first string
		for s, start := Shape(0), 0; s <= maxShape && start < len(parent); s++ {
			end := start + strings.IndexByte(parent[start:], '.')
			token := parent[start:end]
			start = end + 1
			var hash uint64
			switch {
			case s == 0:
				first = token
				continue
			case s == 1:
				hash = maphash.String(seed, token)
			case s < MaxTokens:
				hash = maphash.Comparable(seed, [2]string{first, token})
			default:
				hash = maphash.String(seed, parent[:end])
			}
			if !yield(s, hash+uint64(s)) {
				return
			}
		}
	}
}

// ShapesOf returns the shapes in which all keys of a pattern are in one group.
func ShapesOf(pattern string) (shapes []Shape) {
	tokens := strings.Split(pattern, ".")
	last, wildcard := len(tokens)-1, 0
	for wildcard < last && tokens[wildcard] != "*" {
		wildcard++
	}
	if wildcard == last && tokens[last] == "*" {
		shapes = append(shapes, 0)
	}
	for s := 1; s < last && s <= maxShape; s++ {
		if tokens[s] != "*" && (s == 1 || wildcard > 0 && s < MaxTokens || wildcard > s) {
			shapes = append(shapes, Shape(s))
		}
	}
	return shapes
}

// Prefix returns the number of tokens of the longest linked prefix that contains the group of a key
// with this many tokens. A shape's link is of use only if it is lower than that prefix's.
func (s Shape) Prefix(tokens int) int {
	switch {
	case s == 0:
		return min(tokens-1, MaxTokens)
	case s == 1:
		return 0
	case s < MaxTokens:
		return 1
	}
	return MaxTokens
}
