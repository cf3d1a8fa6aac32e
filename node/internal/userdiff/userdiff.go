// Package userdiff compares a node's users with those of the other members, because users are not
// replicated. It finds passwords that differ, and keeps a node that was down during a change from
// admitting the users that the majority has revoked or changed.
//
// Only the users that a node starts with are ever refused, and only until the other voters have
// confirmed them once. A reload applies immediately, because a new file reaches one node at a time.
package userdiff

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/rights"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Options holds what a [Comparer] needs from its node.
type Options struct {
	ID      string
	Client  *transport.Client
	Cluster func() string
	Users   func() rights.Definitions // those in effect
	Logger  *slog.Logger

	timeout time.Duration // replaces requestTimeout in tests
}

// Node is what [Comparer.Run] needs from a running node.
type Node struct {
	Members func() []raft.Server
	// VersionOf returns the version of a member's users from its latest health report. It is empty
	// if the member has no users, or runs 0.20.
	VersionOf func(member string) (version string, responds bool)
	Refuse    func(users []string)
}

// Comparer compares one node's users. Any goroutine may call its methods.
type Comparer struct {
	o      Options
	result atomic.Pointer[Result]

	mu       sync.Mutex // held while other nodes are asked
	members  []raft.Server
	version  string // of the users that suspects refers to
	suspects map[string]*suspect
	answers  map[raft.ServerID]*answer // the latest of each member
}

// Result is what the comparisons have found. Its lists are sorted.
type Result struct {
	Refused        []string // users that the majority lacks, or defines otherwise
	OtherPasswords []string // members that have another password or hash for a user
}

// suspect is a user that the node has started with, and that the voters have not confirmed yet.
type suspect struct {
	definition rights.Definition
	refused    atomic.Bool
	// doubted is set if only the clear text can tell whether the majority has another password. The
	// first login provides it, and waits for the verdict.
	doubted  atomic.Bool
	password atomic.Pointer[string] // nil before the first login
	learn    sync.Once
}

// Start compares the users with those of the voters among members. It waits 2 s for silent ones, unless
// the others confirm every user. Call it before the node admits clients.
func Start(ctx context.Context, o Options, members []raft.Server) *Comparer {
	c := &Comparer{o: o, members: members, suspects: make(map[string]*suspect), answers: make(map[raft.ServerID]*answer)}
	c.result.Store(new(Result))
	own := o.Users()
	c.version = own.Version
	for name, definition := range own.ByName {
		c.suspect(name, definition)
	}
	c.askVoters(ctx, own)
	return c
}

// Result returns the latest findings. It does not block.
func (c *Comparer) Result() Result { return *c.result.Load() }

// suspect starts or renews the suspicion of a user. The caller holds mu, here and below, or is Start.
func (c *Comparer) suspect(name string, definition rights.Definition) *suspect {
	s := &suspect{definition: definition}
	c.suspects[name] = s
	definition.Password.SetVeto(func(ctx context.Context, password string) bool {
		s.learn.Do(func() {
			s.password.Store(&password)
			if s.doubted.Load() {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.askVoters(context.WithoutCancel(ctx), c.followReload()) // other logins wait for the same verdict
			}
		})
		return s.refused.Load()
	})
	return s
}

func (c *Comparer) acquit(name string) {
	s := c.suspects[name]
	s.refused.Store(false)
	s.definition.Password.SetVeto(nil)
	delete(c.suspects, name)
}

// followReload returns the users in effect. A user that a reload has changed stays a suspect only if
// the majority was against it.
func (c *Comparer) followReload() rights.Definitions {
	own := c.o.Users()
	c.version = own.Version
	for name, s := range c.suspects {
		now, exists := own.ByName[name]
		switch {
		case now == s.definition:
		case exists && (s.refused.Load() || s.doubted.Load()):
			c.suspect(name, now).refused.Store(s.refused.Load())
		default:
			c.acquit(name)
		}
	}
	return own
}

// Run compares the users again whenever a node's have changed, until ctx ends.
func (c *Comparer) Run(ctx context.Context, n Node) {
	for lifecycle.Tick(ctx, reload.Period) {
		c.update(ctx, n)
		n.Refuse(c.Result().Refused)
	}
}

func (c *Comparer) update(ctx context.Context, n Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members = n.Members()
	before := c.version
	own := c.followReload()
	if own.Version != before && len(c.suspects) > 0 { // a removed node gets no reports
		c.askVoters(ctx, own)
		return
	}
	current := make(map[raft.ServerID]*answer)
	var outdated []raft.Server
	for _, m := range c.members {
		version, responds := n.VersionOf(string(m.ID))
		switch last := c.answers[m.ID]; {
		case !responds || string(m.ID) == c.o.ID:
		case version == "" || own.Version == "":
			current[m.ID] = &answer{}
		case last != nil && last.ours == own.Version && last.theirs == version && !c.canSettle(last):
			current[m.ID] = last
		default:
			outdated = append(outdated, m)
		}
	}
	maps.Copy(current, c.askAll(ctx, outdated, own))
	c.judge(current)
}

// canSettle reports whether a login has provided a password that an answer lacked.
func (c *Comparer) canSettle(a *answer) bool {
	for name, s := range c.suspects {
		if a.verdicts[name] == otherHash && s.password.Load() != nil {
			return true
		}
	}
	return false
}

func (c *Comparer) askVoters(ctx context.Context, own rights.Definitions) {
	voters := slices.DeleteFunc(slices.Clone(c.members), func(m raft.Server) bool {
		return m.Suffrage != raft.Voter || string(m.ID) == c.o.ID
	})
	c.judge(c.askAll(ctx, voters, own))
}

// stragglerTime is how long the remaining members have to answer once the users are confirmed.
const stragglerTime = 250 * time.Millisecond

// askAll returns the answers of the members that respond.
func (c *Comparer) askAll(ctx context.Context, members []raft.Server, own rights.Definitions) map[raft.ServerID]*answer {
	passwords := make(map[string]string)
	for name, s := range c.suspects {
		if password := s.password.Load(); password != nil {
			passwords[name] = *password
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var requests sync.WaitGroup
	answers := make(map[raft.ServerID]*answer)
	mayObject := func(id raft.ServerID) bool {
		return string(id) != c.o.ID && (answers[id] == nil || len(answers[id].verdicts) > 0)
	}
	for _, m := range members {
		requests.Go(func() {
			if a, err := c.ask(ctx, m, own, passwords); err == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[m.ID] = a
				if !consensus.Majority(c.members, mayObject) { // a dead host must not delay a restart
					time.AfterFunc(stragglerTime, cancel)
				}
			}
		})
	}
	requests.Wait()
	return answers
}

// judge updates the suspects and the result, given the answers of the members that are running. A
// user stays refused while one of the majority is silent, or its restart would let the user in.
func (c *Comparer) judge(current map[raft.ServerID]*answer) {
	var result Result
	for name, s := range c.suspects {
		majority := func(silent bool, verdicts ...verdict) bool {
			return consensus.Majority(c.members, func(id raft.ServerID) bool {
				if a := current[id]; a != nil {
					return slices.Contains(verdicts, a.verdicts[name])
				}
				return silent && string(id) != c.o.ID
			})
		}
		switch {
		case len(c.members) == 0: // the node has yet to join
		case majority(false, otherRights, otherPassword):
			s.refused.Store(true)
		case majority(false, otherRights, otherPassword, otherHash):
			s.doubted.Store(true)
			s.refused.Store(false)
		case !majority(true, otherRights, otherPassword, otherHash):
			c.acquit(name)
		}
		if s.refused.Load() {
			result.Refused = append(result.Refused, name)
		}
	}
	maps.Copy(c.answers, current)
	for id, a := range c.answers {
		if !slices.ContainsFunc(c.members, func(m raft.Server) bool { return m.ID == id }) {
			delete(c.answers, id)
		} else if slices.ContainsFunc(slices.Collect(maps.Values(a.verdicts)), func(v verdict) bool { return v != otherRights }) {
			result.OtherPasswords = append(result.OtherPasswords, string(id))
		}
	}
	slices.Sort(result.Refused)
	slices.Sort(result.OtherPasswords)
	if before := c.result.Swap(&result); !slices.Equal(result.Refused, before.Refused) && result.Refused != nil {
		c.o.Logger.Error("refusing the users that the majority of the nodes lacks or defines otherwise; give every node the same users file", "users", result.Refused)
	} else if result.Refused == nil && before.Refused != nil {
		c.o.Logger.Info("no longer refusing any user")
	}
}
