package broker

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/rights"
)

// audit finds the rules that can be bypassed, and locks out their users. They remain users of the
// file, so a node whose users are all locked out still requires a login. written holds each user's
// permissions from before they were tightened.
func (c *Config) audit(written map[string]*server.Permissions) {
	owners := make(map[string]*server.Permissions)
	for name, p := range written {
		owners[protocol.PrivateInbox(name)] = p
	}
	c.lockedOut = make(map[string]bool)
	for name, p := range grants(natsOptions(c)) {
		grant := rights.Grant{Name: name, Written: written[name], Tight: *p, Foreign: func(inbox string) bool {
			owner, ok := owners[inbox]
			return ok && !reflect.DeepEqual(owner, written[name])
		}}
		for _, line := range rights.Audit(grant, c.subjects) {
			c.flaws = append(c.flaws, fmt.Sprintf("user %q: %s", name, line))
			c.lockedOut[name] = true
		}
	}
}

// Flaws returns one line for each rule that can be bypassed, with its user and its correction.
func (c *Config) Flaws() []string {
	if c == nil {
		return nil
	}
	return c.flaws
}

func (c *Config) logFlaws(log *slog.Logger) {
	for _, line := range c.flaws {
		logging.Unlimited(log).Error("locked out "+line, "file", c.file)
	}
}

// UsersState describes the users that are in effect.
type UsersState struct {
	// Digest is the same on nodes whose users have the same names and rights, in any order. It does
	// not depend on passwords. It is empty without users.
	Digest    string
	LockedOut []string // the users with a rule that can be bypassed, sorted

	Definitions rights.Definitions
}

// Users returns the state of the users in the file of NATS or HTTP users.
func (b *Broker) Users() UsersState { return b.options.usersFile().Users() }

// usersFile returns the file of NATS or HTTP users, or nil.
func (o *Options) usersFile() *Config { return cmp.Or(o.Embedded.File, o.External.HTTPUsers) }

// Users returns the state of the file's users, which follows their reloads. c may be nil.
func (c *Config) Users() UsersState {
	if c == nil {
		return UsersState{}
	}
	if c.users.Load() == nil {
		c.users.CompareAndSwap(nil, new(c.describeUsers()))
	}
	return *c.users.Load()
}

func (c *Config) describeUsers() UsersState {
	if !c.HasUsers() {
		return UsersState{}
	}
	o := natsOptions(c)
	var users []string
	defined := rights.Definitions{Version: rand.Text(), ByName: make(map[string]rights.Definition)}
	add := func(name string, p *server.Permissions, types map[string]struct{}) {
		rules := [][]string{slices.Sorted(maps.Keys(types))}
		if p != nil {
			for _, side := range []*server.SubjectPermission{p.Publish, p.Subscribe} {
				if side != nil {
					rules = append(rules, sortedSet(side.Allow), sortedSet(side.Deny))
				}
			}
		}
		line := fmt.Sprintf("%q %q", name, rules)
		users = append(users, line)
		defined.ByName[name] = rights.Definition{Rights: digest(line), Password: c.passwords[name]}
	}
	for _, u := range o.Users {
		add(u.Username, u.Permissions, u.AllowedConnectionTypes)
	}
	for _, u := range o.Nkeys {
		add(u.Nkey, u.Permissions, u.AllowedConnectionTypes)
	}
	return UsersState{Digest: digest(fmt.Sprint(sortedSet(users))), LockedOut: slices.Sorted(maps.Keys(c.lockedOut)), Definitions: defined}
}

func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:16])
}

func sortedSet(items []string) []string { return slices.Compact(slices.Sorted(slices.Values(items))) }
