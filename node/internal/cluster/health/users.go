package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// rolloutTime is how long the settings of two nodes may differ before that is a problem. A new
	// file reaches one node at a time.
	rolloutTime = 10 * time.Second
	maxNamed    = 5 // users or nodes that a problem lists
)

// Quotas are the limits that a node enforces when it is the leader.
type Quotas struct {
	Prefixes string `json:"prefixes"` // a digest of the prefixes' quotas; never empty
	Store    int64  `json:"store"`
	Derived  bool   `json:"derived,omitempty"` // Store follows from the host's memory
}

// differ ignores default quotas, because hosts may have different sizes.
func (q Quotas) differ(other Quotas) bool {
	return other.Prefixes != "" && (q.Prefixes != other.Prefixes || q.Store != other.Store && !(q.Derived && other.Derived))
}

// difference notices members with another value of a setting that is not replicated. Only one
// goroutine may call update.
type difference struct {
	members []string // that differed last time
	lasting timer
	listed  atomic.Pointer[string] // the members; nil if there is no problem
}

// update compares this node with its peers. A silent peer keeps its last result.
func (d *difference) update(now time.Time, peers []Peer, differs func(Peer) bool) {
	var members []string
	for _, p := range peers {
		if p.Node == "" && slices.Contains(d.members, p.ID) || p.Node != "" && differs(p) {
			members = append(members, p.ID)
		}
	}
	d.members = members
	if d.lasting.run(now, members != nil) <= rolloutTime {
		d.listed.Store(nil)
	} else {
		d.listed.Store(new(listSome(members)))
	}
}

// problem returns format with the members that have differed for a while, or "" if there are none.
func (d *difference) problem(format string) string {
	if members := d.listed.Load(); members != nil {
		return fmt.Sprintf(format, *members)
	}
	return ""
}

// compare updates the differences. A node without users differs from none.
func (c *Checker) compare(now time.Time, peers []Peer) {
	found := c.o.Users()
	c.users.update(now, peers, func(p Peer) bool { return slices.Contains(found.OtherRights, p.ID) })
	c.passwords.update(now, peers, func(p Peer) bool { return slices.Contains(found.OtherPasswords, p.ID) })
	c.quotas.update(now, peers, func(p Peer) bool { return c.o.Quotas.differ(p.Quotas) })
}

func (c *Checker) usersProblem() string {
	const remedy = "; give every node the same users file"
	if held := c.o.Users().HeldBack; held != nil {
		return "this node's users or their rights differ from those of the majority, so it holds back " + listSome(held) + remedy
	}
	return cmp.Or(
		c.users.problem("this node's users or their rights differ from those of %s, so a revoked right may still work"+remedy),
		c.passwords.problem("this node's passwords or their hashes differ from those of %s, so an old password may still work"+remedy))
}

func (c *Checker) quotasProblem() string {
	return c.quotas.problem("this node's quotas differ from those of %s, so they change with the leader; give every node the same --max-data-bytes and --max-prefix-bytes")
}

func lockedOutProblem(users []string) string {
	if len(users) == 0 {
		return ""
	}
	return "users whose rules can be bypassed are locked out (" + listSome(users) + "); correct the users file as this node's log or watchcast node --check shows"
}

func listSome(names []string) string {
	if len(names) <= maxNamed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
}
