package mirror

import (
	"context"
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/fanout"
)

// Scope is which keys a consumer follows.
type Scope struct {
	Patterns []string // only one, unless they are layers
	Layered  bool     // the states hold the merged keys, without their prefixes
}

// One returns the scope of a single pattern.
func One(pattern string) Scope { return Scope{Patterns: []string{pattern}} }

// String returns the patterns, separated by spaces, which no pattern contains.
func (s Scope) String() string { return strings.Join(s.Patterns, " ") }

// Check returns an error that wraps [fanout.ErrBadPattern] unless the scope is valid.
func (s Scope) Check() error {
	if !s.Layered {
		return fanout.CheckPattern(s.String())
	}
	if err := fanout.CheckPatterns(s.Patterns...); err != nil {
		return err
	}
	for _, pattern := range s.Patterns {
		if !strings.ContainsAny(pattern, "*>") {
			return fmt.Errorf("%w: %q is a single key; a layer is a pattern such as %q", fanout.ErrBadPattern, pattern, pattern+".>")
		}
	}
	return nil
}

// Mirror returns a mirror of a valid scope. open is the method Mirror of a [fanout.Source].
func (s Scope) Mirror(ctx context.Context, open func(context.Context, string) (*fanout.Mirror, error)) (*fanout.Mirror, error) {
	if s.Layered {
		return hooks.MirrorLayers(ctx, s.Patterns, open)
	}
	return open(ctx, s.String())
}

// State returns the state of a valid scope whose stored keys are these puts.
func (s Scope) State(revision uint64, puts []*fanout.Event) *fanout.State {
	if s.Layered {
		return hooks.NewState(revision, puts, s.Patterns...)
	}
	return hooks.NewState(revision, puts)
}

// Stored returns the keys of s as they are stored, including those that a later layer overrides.
// Its revision is that of the layer that is furthest ahead, so it is the one to display and save.
func Stored(s *fanout.State) *fanout.State { return hooks.Unmerged(s) }

// EmptyPatterns returns the layers of s that have no keys. Without layers, it returns pattern if s is
// empty.
func EmptyPatterns(s *fanout.State, pattern string) (empty []string) {
patterns:
	for pattern, events := range hooks.ByPattern(s, pattern) {
		for range events {
			continue patterns
		}
		empty = append(empty, pattern)
	}
	return empty
}

// EmptyLayerNotices returns a line for each layer of s that has no keys, which reveals a misspelled
// one. That is no error, because overrides come and go.
func EmptyLayerNotices(s *fanout.State) (notices []string) {
	for _, pattern := range EmptyPatterns(s, "") {
		if pattern != "" {
			notices = append(notices, fmt.Sprintf("no key matches the layer %q; check its spelling if it should have keys", pattern))
		}
	}
	return notices
}
