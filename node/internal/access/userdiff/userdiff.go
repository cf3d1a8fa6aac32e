// Package userdiff compares a node's users with those of the other members, because users are not
// replicated. It finds the members whose users differ, and keeps a node that was down during a change
// from admitting the users that the majority has revoked or changed.
//
// A node fetches a member's definitions whenever their version changes, so a login needs only local
// state. Only the users that a node starts with are ever held back, and only until the other voters
// have confirmed them once. A reload applies immediately, because a new file reaches one node at a
// time. See ADR 17.
package userdiff

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Options holds what a [Comparer] needs from its node.
type Options struct {
	ID      string
	Client  *transport.Client
	Cluster func() string
	Users   func() rights.Definitions // those in effect
	Logger  *slog.Logger

	// [Start] calls neither of these.
	Members func() []raft.Server // empty while the node is joining, and after its removal
	// VersionOf returns the version of a member's users from its latest health report. It is empty
	// if the member has no users, or runs 0.21.
	VersionOf func(member string) (version string, responds bool)

	timeout time.Duration // replaces requestTimeout in tests
}

// Comparer compares one node's users, and is their [rights.Gate]. Any goroutine may call its methods,
// but only one may call Run.
type Comparer struct {
	o     Options
	state atomic.Pointer[state]
}

// state is immutable, so a login never waits for an update.
type state struct {
	voters
	Result
	suspects map[string]*suspect
}

// Result is what the comparisons have found. Its lists are sorted.
type Result struct {
	HeldBack       []string // users that the majority lacks, or defines otherwise
	OtherRights    []string // members that have other users, or other rights for a user
	OtherPasswords []string // members that have another password or hash for a user
}

func (r Result) holdsBack(name string) bool {
	_, found := slices.BinarySearch(r.HeldBack, name)
	return found
}

// suspect is a user that the node has started with, and that the voters have not confirmed yet.
type suspect struct {
	definition rights.Definition
	password   atomic.Pointer[string] // from its last login, to check against hashes with other salts
}

// Start compares the users with those of the voters among members. It waits 2 s for silent ones, unless
// the others confirm every user. Call it before the node admits clients.
//
// A voter that no longer lists this node counts against every user, because a removed node would
// otherwise admit revoked users until it learns of its removal.
func Start(ctx context.Context, o Options, members []raft.Server) *Comparer {
	c, own := &Comparer{o: o}, o.Users()
	c.state.Store(new(state))
	v := voters{self: raft.ServerID(o.ID), members: members, peers: make(map[raft.ServerID]*peer)}
	others := slices.DeleteFunc(slices.Clone(members), func(m raft.Server) bool { return m.Suffrage != raft.Voter || m.ID == v.self })
	mayObject := func(id raft.ServerID) bool {
		return id != v.self && (v.peers[id] == nil || len(v.peers[id].differences) > 0)
	}
	c.fetchAll(ctx, others, own, func(id raft.ServerID, p *peer) bool {
		v.peers[id] = p
		return consensus.Majority(members, mayObject) // a dead host must not delay a restart
	})
	suspects := make(map[string]*suspect)
	for name, definition := range own.ByName {
		suspects[name] = &suspect{definition: definition}
	}
	c.judge(ctx, v, suspects)
	return c
}

// Result returns the latest findings. It does not block.
func (c *Comparer) Result() Result { return c.state.Load().Result }

// HeldBack implements [rights.Gate].
func (c *Comparer) HeldBack() []string { return c.Result().HeldBack }

// Review implements [rights.Gate].
func (c *Comparer) Review(ctx context.Context, name, password string, own error) error {
	now := c.state.Load()
	s := now.suspects[name]
	switch {
	case s == nil:
	case now.holdsBack(name), errors.Is(own, rights.ErrWrongPassword) && now.accept(ctx, name, password):
		return rights.ErrHeldBack
	case own == nil && s.definition.Password != nil && s.definition.Password.Check(ctx, password) == nil: // unless a reload has just changed it
		s.password.Store(&password)
		if now.object(ctx, name, &password, false) {
			return rights.ErrHeldBack
		}
	}
	return own
}

// Run compares the users again whenever a node's have changed, until ctx ends.
func (c *Comparer) Run(ctx context.Context) {
	for lifecycle.Tick(ctx, reload.Period) {
		c.update(ctx)
	}
}

func (c *Comparer) update(ctx context.Context) {
	before, own := c.state.Load(), c.o.Users()
	if own.Version == "" {
		return
	}
	v := voters{self: before.self, members: c.o.Members(), peers: make(map[raft.ServerID]*peer)}
	var outdated []raft.Server
	for _, m := range v.members {
		last := before.peers[m.ID]
		if last != nil && last.ours != own.Version {
			last = compare(own, last.response)
		}
		switch version, responds := c.o.VersionOf(string(m.ID)); {
		case !responds || m.ID == v.self:
		case version == "":
			last = compare(own, response{})
		case last == nil || last.Version != version:
			outdated = append(outdated, m)
		}
		if last != nil {
			v.peers[m.ID] = last
		}
	}
	c.fetchAll(ctx, outdated, own, func(id raft.ServerID, p *peer) bool {
		if !p.Stranger { // the member may not know yet that this node has joined
			v.peers[id] = p
		}
		return true
	})

	// A user that a reload has changed stays a suspect only if it was held back.
	suspects := make(map[string]*suspect)
	for name, s := range before.suspects {
		if now, exists := own.ByName[name]; now == s.definition {
			suspects[name] = s
		} else if exists && before.holdsBack(name) {
			suspects[name] = &suspect{definition: now}
		}
	}
	c.judge(ctx, v, suspects)
}

// fetchAll compares the definitions of members with own. It calls use for one result at a time, and
// abandons the remaining requests once that returns false.
func (c *Comparer) fetchAll(ctx context.Context, members []raft.Server, own rights.Definitions, use func(raft.ServerID, *peer) (more bool)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var requests sync.WaitGroup
	for _, m := range members {
		requests.Go(func() {
			theirs, err := c.fetch(ctx, m)
			if err != nil {
				c.o.Logger.Debug("cannot fetch the users of a member", "member", m.ID, "error", err)
				return
			}
			p := compare(own, theirs)
			mu.Lock()
			defer mu.Unlock()
			if !use(m.ID, p) {
				cancel()
			}
		})
	}
	requests.Wait()
}

// judge publishes the next state, in which the suspects that the voters have confirmed are deleted.
func (c *Comparer) judge(ctx context.Context, v voters, suspects map[string]*suspect) {
	next := &state{voters: v, suspects: suspects}
	for _, name := range slices.Sorted(maps.Keys(suspects)) {
		switch password := suspects[name].password.Load(); {
		case len(v.members) == 0:
		case v.object(ctx, name, password, false):
			next.HeldBack = append(next.HeldBack, name)
		case !v.object(ctx, name, password, true):
			delete(suspects, name)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(v.peers)) {
		if v.peers[id].otherRights {
			next.OtherRights = append(next.OtherRights, string(id))
		}
		if v.peers[id].otherPasswords {
			next.OtherPasswords = append(next.OtherPasswords, string(id))
		}
	}
	if ctx.Err() != nil { // a check that was interrupted has counted as an objection
		return
	}
	if before := c.state.Swap(next); next.HeldBack == nil && before.HeldBack != nil {
		c.o.Logger.Info("no longer holding back any user")
	} else if !slices.Equal(next.HeldBack, before.HeldBack) {
		c.o.Logger.Error("holding back the users that the majority of the nodes lacks or defines otherwise; unless this node was removed, give every node the same users file", "users", next.HeldBack)
	}
}
