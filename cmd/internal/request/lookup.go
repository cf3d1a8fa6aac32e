package request

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"sync"

	"github.com/watchcast/watchcast/fanout"

	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// Lookup reads some keys and patterns within a wider pattern, at a cost that does not depend on
// the other keys there. Its requests need the same permission as those for the wider pattern.
type Lookup struct {
	client *nats.Client
	Within string
	groups [][]string // the patterns of each request; nil stands for all of within
}

// maxGroupBytes lets a request and its headers fit the lowest --max-payload.
const maxGroupBytes = 56 << 10

// NewLookup returns a lookup of some keys and patterns, which it sorts.
func NewLookup(c *nats.Client, within string, patterns []string) Lookup {
	l, size := Lookup{client: c, Within: within}, 0
	slices.Sort(patterns)
	for _, p := range slices.Compact(patterns) {
		if n := len(l.groups); n == 0 || len(l.groups[n-1]) == protocol.MaxPatterns || size+len(p) > maxGroupBytes {
			l.groups, size = append(l.groups, nil), 0
		}
		group := &l.groups[len(l.groups)-1]
		*group, size = append(*group, p), size+len(p)+1
	}
	return l
}

// WholeLookup returns a lookup of all keys that match a pattern, which takes one request.
func WholeLookup(c *nats.Client, pattern string) Lookup {
	return Lookup{client: c, Within: pattern, groups: [][]string{nil}}
}

// IsWhole reports whether l is a [WholeLookup].
func (l Lookup) IsWhole() bool { return len(l.groups) == 1 && l.groups[0] == nil }

var (
	ErrEnough    = errors.New("no more keys are needed")
	ErrReadWhole = errors.New("the lookup must read its whole pattern")
)

// NeedsWhole reports whether a lookup has failed in a way that [WholeLookup] would not. That
// includes requests that are too large for the NATS server.
func NeedsWhole(err error) bool {
	return errors.Is(err, ErrReadWhole) || errors.Is(err, nats.ErrTooLarge)
}

// List calls visit for the matching keys until it returns an error. It returns the revisions of the
// first and the last reply.
func (l Lookup) List(ctx context.Context, visit func(nats.Change) error) (first, last uint64, err error) {
	for _, group := range l.groups {
		list, err := l.client.List(ctx, l.Within, nats.Internal(private.Key{}).Only(group))
		if err == nil {
			first, last = cmp.Or(first, list.Revision()), list.Revision()
			err = VisitAll(list, visit)
		}
		if err != nil {
			return 0, 0, err
		}
	}
	return first, last, nil
}

// ListAtOneRevision is like [Lookup.List], but fails with [ErrReadWhole] unless all keys were as
// visited at the revision that it returns.
func (l Lookup) ListAtOneRevision(ctx context.Context, visit func(nats.Change) error) (uint64, error) {
	first, last, err := l.List(ctx, visit)
	if err != nil || first == last {
		return first, err
	}
	l.groups = l.groups[1:]
	if err = l.Since(ctx, first, func(nats.Change) error { return ErrReadWhole }); errors.Is(err, nats.ErrGone) {
		err = ErrReadWhole
	}
	return first, err
}

// Since calls visit for the matching keys that have changed after a revision, until it returns an
// error.
func (l Lookup) Since(ctx context.Context, revision uint64, visit func(nats.Change) error) error {
	for _, group := range l.groups {
		changes, err := l.client.Since(ctx, l.Within, revision, nats.Internal(private.Key{}).Only(group))
		if err == nil {
			err = VisitAll(changes, visit)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// VisitAll calls visit for each change until it returns an error, and closes changes.
func VisitAll(changes *nats.Changes, visit func(nats.Change) error) error {
	defer changes.Close()
	for c, err := range changes.All() {
		if err == nil {
			err = visit(c)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// parallelReads is the number of keys whose versions are read simultaneously.
const parallelReads = 8

// InParallel calls read for each number below n, until one call fails.
func InParallel(n int, read func(i int) error) error {
	failures := make([]error, min(n, parallelReads))
	var readers sync.WaitGroup
	for first := range failures {
		readers.Go(func() {
			for i := first; i < n && failures[first] == nil; i += parallelReads {
				failures[first] = read(i)
			}
		})
	}
	readers.Wait()
	return cmp.Or(failures...)
}

// CommonPattern returns a pattern that matches all the keys, and few others.
func CommonPattern(keys iter.Seq[string]) string {
	var shared []string // the leading tokens that all keys share, excluding the last token of each
	for key := range keys {
		tokens := strings.Split(fanout.SubjectForm(key), ".")
		tokens = tokens[:len(tokens)-1]
		if shared == nil {
			shared = tokens
		}
		n := 0
		for n < min(len(shared), len(tokens)) && shared[n] == tokens[n] {
			n++
		}
		shared = shared[:n]
	}
	return strings.Join(append(slices.Clone(shared), ">"), ".")
}
