// Package chain links each event to the earlier changes under the prefixes of its key, so that a
// watch of a prefix notices any loss at its next event. The publisher writes the links, and a watch
// follows them; see ADR 49.
package chain

import (
	"strconv"
	"strings"
)

// MaxTokens is the length of the longest prefix that has a link.
const MaxTokens = 4

// Link is the place of an event among the changes under one prefix, with one ending, or in one
// group of a [Shape]. The zero Link is unknown.
type Link struct {
	// After is below the event's revision, and no key under the prefix has changed between the two.
	// It may be higher than the last such change.
	After uint64
	// Events is how many events of the revision are under the prefix.
	Events uint32
}

// Known reports whether the event came with a link.
func (l Link) Known() bool { return l.Events > 0 }

// Append adds the link for the next longer prefix to the header of an event whose revision has size
// events.
func (l Link) Append(header []byte, size uint32) []byte {
	if len(header) > 0 {
		header = append(header, ' ')
	}
	header = strconv.AppendUint(header, l.After, 10)
	if l.Events < size {
		header = strconv.AppendUint(append(header, '/'), uint64(l.Events), 10)
	}
	return header
}

// Parse returns the link for the prefix with a number of tokens, from the header of an event whose
// revision has size events. The link is unknown if it is missing or malformed.
func Parse(header string, tokens int, revision uint64, size uint32) Link {
	for range tokens {
		_, header, _ = strings.Cut(header, " ")
	}
	if header, _, _ = strings.Cut(header, " "); header == "" {
		return Link{}
	}
	left, right, partial := strings.Cut(header, "/")
	after, err := strconv.ParseUint(left, 10, 64)
	events := uint64(size)
	if err == nil && partial {
		events, err = strconv.ParseUint(right, 10, 32)
	}
	if err != nil || after >= revision || events == 0 || events > uint64(size) {
		return Link{}
	}
	return Link{After: after, Events: uint32(events)}
}
