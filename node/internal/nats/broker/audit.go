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
	"github.com/watchcast/watchcast/node/internal/access/rights"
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
	defined := rights.Definitions{Version: rand.Text(), ByName: make(map[string]rights.Definition)}
	for name, stated := range c.stated {
		defined.ByName[name] = rights.Definition{Rights: stated, Password: c.passwords[name]}
	}
	return UsersState{LockedOut: slices.Sorted(maps.Keys(c.lockedOut)), Definitions: defined}
}

// statedRights returns a digest of each user's rights as the file states them, in any order and
// layout. It must run before rules are generated from them, because those depend on the release.
func statedRights(o *server.Options, authorization any) map[string]string {
	lines := make(map[string][]string)
	add := func(user, setting string, values ...string) {
		for _, value := range values {
			lines[user] = append(lines[user], setting+" "+value)
		}
	}
	for _, u := range o.Users {
		add(u.Username, "connection", slices.Collect(maps.Keys(u.AllowedConnectionTypes))...)
	}
	for _, u := range o.Nkeys {
		add(u.Nkey, "connection", slices.Collect(maps.Keys(u.AllowedConnectionTypes))...)
	}
	usesOnlyKeys := make(map[string]bool)
	for _, user := range userBlocks(authorization) {
		if settings := lookup(user, "keys"); len(settings) > 0 {
			name := userName(user)
			keys, _ := parseKeys(settings) // expandKeys reports the error
			add(name, "keys", "set")
			add(name, "read", keys.Read...)
			add(name, "write", keys.Write...)
			usesOnlyKeys[name] = len(ownPermissions(user)) == 0 // default_permissions does not apply
		}
	}
	digests, empty := make(map[string]string), emptyLists(authorization)
	for name, p := range grants(o) {
		addSide := func(side string, rules *server.SubjectPermission, allowsNothing bool) {
			if allowsNothing {
				add(name, side, "nothing")
			}
			if rules != nil {
				add(name, side+" allow", rules.Allow...)
				add(name, side+" deny", rules.Deny...)
			}
		}
		if stated := cmp.Or(*p, new(server.Permissions)); !usesOnlyKeys[name] {
			addSide("publish", stated.Publish, empty[name].publish)
			addSide("subscribe", stated.Subscribe, empty[name].subscribe)
		}
		digests[name] = digest(fmt.Sprintf("%q", sortedSet(lines[name])))
	}
	return digests
}

func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:16])
}

func sortedSet(items []string) []string { return slices.Compact(slices.Sorted(slices.Values(items))) }
