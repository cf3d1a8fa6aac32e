package delivery

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/cores"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// fullWrite is how many bytes a client may hold before the delivery waits for the sockets. A larger
// write saves little CPU time, and a socket may not take it.
const fullWrite = 64 << 10

// Groups delivers for one server. A nil *Groups leaves everything to nats-server.
type Groups struct {
	index   unexported.Index
	roots   [][]byte // of the subjects that form groups
	queues  []*queue
	full    atomic.Int64 // fullWrite, or less under a memory limit
	sent    atomic.Int64
	dropped atomic.Uint64

	mu         sync.Mutex
	bySubject  map[string]*group
	generation uint64 // of the index, when it was last searched
}

// New returns the groups of a server, or nil if nats-server is not [unexported.Version]. They form for
// the subjects under these patterns, which end with ">". No client that was adopted may publish to
// those.
func New(s *server.Server, patterns []string) *Groups {
	if !unexported.Exact() {
		return nil
	}
	g := &Groups{index: unexported.IndexOf(s), bySubject: make(map[string]*group)}
	g.full.Store(fullWrite)
	for _, pattern := range patterns {
		g.roots = append(g.roots, []byte(strings.TrimSuffix(pattern, ">")))
	}
	for range cores.Half() {
		g.queues = append(g.queues, newQueue())
	}
	return g
}

// Adopt takes over the writer of a client that is logging in, before its first flush. It skips
// in-process clients, which include the node's own.
func (g *Groups) Adopt(c unexported.Client) {
	if g != nil && c != (unexported.Client{}) {
		adopt(g, c, g.queues[c.ID()%uint64(len(g.queues))])
	}
}

// Sent returns the bytes that the groups have added to backlogs, which the server's own statistics
// omit.
func (g *Groups) Sent() int64 {
	if g == nil {
		return 0
	}
	return g.sent.Load()
}

// SlowClients returns how many clients the groups have disconnected at the server's limit on a
// backlog, which its own statistics omit.
func (g *Groups) SlowClients() uint64 {
	if g == nil {
		return 0
	}
	return g.dropped.Load()
}

// Share limits what each of so many clients holds, so that together they stay well below the budget
// for backlogs. Otherwise they would be disconnected although they keep up. 0 means no budget.
func (g *Groups) Share(budget int64, clients int) {
	if budget > 0 {
		g.full.Store(max(1, min(fullWrite, budget/4/int64(max(1, clients)))))
	}
}

// Regroup forms a group for each subject with at least this many subscriptions, adds new ones to the
// groups, and drops those that have ended. Until then, nats-server serves a new subscription. It
// returns how many subscriptions it has examined.
func (g *Groups) Regroup(least int) (examined int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	joining := make(map[string][]member)
	if generation := g.index.Generation(); generation != g.generation {
		all := g.index.All()
		g.generation, examined = generation, len(all)
		for subject, subs := range g.sort(all) {
			if g.bySubject[subject] != nil {
				joining[subject] = membersOf(subs, 1)
			} else {
				joining[subject] = membersOf(subs, least)
			}
		}
	}
	for subject, old := range g.bySubject {
		size, ended := old.survey()
		examined += size
		if ended && len(joining[subject]) == 0 {
			g.replace(subject, nil)
		}
	}
	for subject, members := range joining {
		if len(members) > 0 {
			g.replace(subject, members)
		}
	}
	return examined
}

// sort returns the subscriptions under the roots, by subject.
func (g *Groups) sort(all []unexported.Subscription) map[string][]unexported.Subscription {
	bySubject := make(map[string][]unexported.Subscription)
	for _, sub := range all {
		subject := sub.Subject()
		if slices.ContainsFunc(g.roots, func(root []byte) bool { return bytes.HasPrefix(subject, root) }) {
			bySubject[string(subject)] = append(bySubject[string(subject)], sub)
		}
	}
	return bySubject
}

// membersOf returns the subscriptions that a group can serve, or none if those are fewer
// than least.
func membersOf(subs []unexported.Subscription, least int) (members []member) {
	if len(subs) < least {
		return nil
	}
	for _, sub := range subs {
		c := sub.Client()
		c.Lock()
		if w := writerOf(c); w != nil && sub.Plain() {
			members = append(members, member{w, sub, encoding{sub.ID(), c.Headers()}})
		}
		c.Unlock()
	}
	if len(members) < least {
		return nil
	}
	return members
}

// replace gives a subject a new group, with the old one's open subscriptions and those that join.
func (g *Groups) replace(subject string, members []member) {
	var unlisted []unexported.Subscription
	for _, m := range members {
		unlisted = append(unlisted, m.sub)
	}
	if old := g.bySubject[subject]; old != nil {
		unlisted, members = append(unlisted, old.callback), append(old.members(), members...)
	}
	if members = slices.DeleteFunc(members, member.ended); len(members) == 0 {
		delete(g.bySubject, subject)
		g.index.Replace(unlisted)
		return
	}
	g.bySubject[subject] = newGroup(g, subject, members)
	g.index.Replace(unlisted, g.bySubject[subject].callback)
}

// Count brings the clients' backlogs and statistics up to date. Otherwise those of a busy group lag
// by up to one write.
func (g *Groups) Count() {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, group := range g.bySubject {
		for r := range group.recipients {
			if r.tailing.Load() {
				r.interrupt()
			}
		}
	}
}
