package catchup

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/connection"
)

// Group is a set of watches that share one request.
type Group struct {
	Members  []Member
	Patterns []string // distinct patterns of the members
	split    int32    // value of sharing.split when the group was formed
}

// Kind returns what all watches of the group need.
func (g *Group) Kind() Kind { return g.Members[0].Task().Kind }

// Floor returns the revision up to which all watches of the group have every change.
func (g *Group) Floor() uint64 {
	return slices.MinFunc(g.Members, func(a, b Member) int { return cmp.Compare(a.Task().Floor, b.Task().Floor) }).Task().Floor
}

// MinRevision returns the revision that a node needs to serve the group without contacting the
// leader, or 0 if that is not enough. It includes every revision that a watch has seen, because an
// older reply means a replaced store.
func (g *Group) MinRevision() (revision uint64) {
	for _, p := range g.Members {
		t := p.Task()
		if t.Published == 0 {
			return 0
		}
		revision = max(revision, t.Published, t.Newest)
	}
	return revision
}

// maxPatternBytes returns how many bytes of patterns fit into a request, leaving room for its
// headers.
func maxPatternBytes(maxPayload int64) int { return min(256<<10, int(maxPayload)-4<<10) }

// sharing decides which watches may share a request: initially all. Groups are split if the user
// has permission only for certain first tokens, and again if only for longer prefixes.
type sharing struct{ split atomic.Int32 }

// Values of sharing.split.
const (
	together = iota
	byFirstToken
	oneByOne
)

// maxUnshared limits the requests that are sent to avoid a denial. It allows one for each layer of
// a mirror.
const maxUnshared = 16

// groups divides watches into groups with at most maxBytes of patterns.
//
// A shared request needs permission for the scope that its patterns have in common, and a restricted
// user may have that only for each pattern. A denial delays the watches, and the NATS server logs it
// as an error, so such a user's groups are as small as maxUnshared allows.
func (s *sharing) groups(all []Member, maxBytes int, restricted bool) []Group {
	split := s.split.Load()
	for finer := int32(oneByOne); restricted && finer > split; finer-- {
		if groups := groupsOf(all, finer, maxBytes); len(groups) <= maxUnshared {
			return groups
		}
	}
	return groupsOf(all, split, maxBytes)
}

func groupsOf(all []Member, split int32, maxBytes int) (groups []Group) {
	slices.SortFunc(all, func(a, b Member) int { return cmp.Compare(a.Pattern(), b.Pattern()) })
	first, bytes := "", 0
	for i, p := range all {
		token, _, _ := strings.Cut(p.Pattern(), ".")
		repeated := i > 0 && p.Pattern() == all[i-1].Pattern()
		bytes += len(p.Pattern()) + 1
		apart := split == oneByOne || split == byFirstToken && token != first
		if i == 0 || !repeated && (apart || len(groups[len(groups)-1].Patterns) == protocol.MaxPatterns || bytes > maxBytes) {
			groups, first, bytes = append(groups, Group{split: split}), token, len(p.Pattern())+1
		}
		g := &groups[len(groups)-1]
		g.Members = append(g.Members, p)
		if !repeated {
			g.Patterns = append(g.Patterns, p.Pattern())
		}
	}
	return groups
}

// trySplit reports whether a failed request may succeed with smaller groups. If so, groups stay
// smaller until ShareAgain.
func (s *sharing) trySplit(g Group, err error) bool {
	if len(g.Patterns) < 2 || errors.Is(err, kverr.ErrUnavailable) || errors.Is(err, connection.ErrNotSent) || errors.Is(err, &protocol.Error{Code: protocol.CodeBusy}) {
		return false
	}
	if needed := s.split.Load(); needed <= g.split {
		s.split.CompareAndSwap(needed, min(g.split+1, oneByOne)) // fails if another group has had the same effect
	}
	return true
}

// ShareAgain undoes all splits. Call it after a reconnect, when permissions and nodes may have changed.
func (s *sharing) ShareAgain() { s.split.Store(together) }
