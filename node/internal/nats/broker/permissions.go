package broker

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// serverRequests are the subjects on which nats-server itself serves requests. It publishes to the
// reply subject without checking that the requester may publish there. A request to
// $SYS.REQ.USER.INFO with the reply subject watch.x would forge an event, and with kv.delete.k it
// would delete a key, so neither clients nor the node's service may publish to these subjects.
const serverRequests = "$SYS.>"

// restrict returns the permissions p, or all permissions if p is nil, without the subjects that
// only nodes may use. Denied subjects override allowed ones in nats-server, also for queue groups,
// so nothing in p can undo this.
func restrict(p *server.Permissions, s nats.Subjects) *server.Permissions {
	r := &server.Permissions{Publish: &server.SubjectPermission{}, Subscribe: &server.SubjectPermission{}}
	if p != nil && p.Publish != nil {
		r.Publish.Allow, r.Publish.Deny = slices.Clone(p.Publish.Allow), slices.Clone(p.Publish.Deny)
	}
	if p != nil && p.Subscribe != nil {
		r.Subscribe.Allow, r.Subscribe.Deny = slices.Clone(p.Subscribe.Allow), slices.Clone(p.Subscribe.Deny)
	}
	allowed, denied := bundlesFor(r.Subscribe, s)
	r.Subscribe.Allow, r.Subscribe.Deny = append(r.Subscribe.Allow, allowed...), append(r.Subscribe.Deny, denied...)
	r.Publish.Deny = append(append(r.Publish.Deny, s.PublishedByNodes()...), serverRequests)
	r.Subscribe.Deny = append(r.Subscribe.Deny, s.AnsweredByNodes()...)
	return r
}

// bundlesFor derives the permissions for bundles from those for events. A subscription may receive
// a bundle only if it may receive every event that can be in it.
func bundlesFor(p *server.SubjectPermission, s nats.Subjects) (allow, deny []string) {
	every := []string{s.AllBundles()}
	bundles, events := strings.TrimSuffix(s.AllBundles(), ">"), strings.TrimSuffix(s.Events(">"), ">")
	for _, subject := range p.Allow {
		subject, group, _ := strings.Cut(subject, " ")
		keys, below := strings.CutPrefix(subject, events)
		switch {
		case server.SubjectMatchesFilter(events+">", subject):
			if group == "" {
				allow = append(allow, every...)
			}
		case below:
			if group == "" && strings.HasSuffix(keys, ".>") {
				allow = append(allow, bundles+keys)
			}
		case server.SubjectsCollide(subject, every[0]):
			return nil, every // a wildcard in place of the root could allow more bundles than events
		}
	}
	for _, entry := range p.Deny {
		subject, group, _ := strings.Cut(entry, " ")
		for _, denied := range bundlesWith(subject, s) {
			deny = append(deny, strings.TrimSpace(denied+" "+group))
		}
	}
	return allow, deny
}

// bundlesWith returns patterns for all bundles that can contain an event whose subject matches the
// given pattern.
func bundlesWith(subject string, s nats.Subjects) []string {
	bundles, events := strings.TrimSuffix(s.AllBundles(), ">"), strings.TrimSuffix(s.Events(">"), ">")
	if !server.SubjectsCollide(subject, events+">") {
		return nil
	}
	keys, below := strings.CutPrefix(subject, events)
	if !below || keys == ">" {
		return []string{s.AllBundles()}
	}
	// The events can be in the bundles of each prefix. The patterns end with the same wildcard as
	// the subscriptions of watches, so nats-server closes a subscription that loses the right,
	// instead of silently dropping its bundles.
	patterns := []string{bundles + "*"}
	for i, c := range keys {
		if c == '.' {
			patterns = append(patterns, bundles+keys[:i]+".*")
		}
	}
	if strings.HasSuffix(keys, ".>") {
		patterns = append(patterns, bundles+keys)
	}
	return patterns
}

// setUsers sets a server's users: the operator's, with restricted permissions, and the node's own.
// If the operator defines none, clients without credentials become the user anonymous. file may be
// nil.
func setUsers(o *server.Options, file *Config, own []*server.NkeyUser, anonymous string, s nats.Subjects) {
	o.Users, o.Nkeys, o.NoAuthUser = nil, nil, ""
	o.AuthTimeout = handshakeTimeout.Seconds()
	if !file.HasUsers() {
		o.NoAuthUser = anonymous
	} else {
		o.AuthTimeout = cmp.Or(natsOptions(file).AuthTimeout, o.AuthTimeout)
		for _, u := range natsOptions(file).Users {
			restricted := *u
			restricted.Permissions = restrict(u.Permissions, s)
			o.Users = append(o.Users, &restricted)
		}
		for _, u := range natsOptions(file).Nkeys {
			restricted := *u
			restricted.Permissions = restrict(u.Permissions, s)
			o.Nkeys = append(o.Nkeys, &restricted)
		}
	}
	o.Nkeys = append(o.Nkeys, own...)
}

// A user's keys setting is our only addition to the syntax of nats-server.

const keysExample = `write it as keys: {write: ["shop"], read: ["flags"]}`

// withoutKeysErrors removes the errors about users' keys settings from the result of nats-server's
// option parser, which fills in the options regardless. It compares positions, so that keys
// anywhere else remains an error. Warnings are dropped, as in [server.ProcessConfigFile].
//
// WORKAROUND(nats-io/nats-server): remove the comparison of whole messages when the parser's errors
// expose their field.
func withoutKeysErrors(err error, tree map[string]any) error {
	all, ok := err.(interface{ Errors() []error })
	if !ok {
		return err
	}
	expected := make(map[string]bool)
	for _, user := range userBlocks(tree["authorization"]) {
		for name, value := range user {
			at, ok := value.(interface {
				SourceFile() string
				Line() int
				Position() int
			})
			if ok && strings.EqualFold(name, "keys") {
				expected[fmt.Sprintf("%s:%d:%d: unknown field %q", at.SourceFile(), at.Line(), at.Position(), name)] = true
			}
		}
	}
	return errors.Join(slices.DeleteFunc(all.Errors(), func(e error) bool { return expected[e.Error()] })...)
}

// expandKeys replaces the permissions of each user who has keys. default_permissions does not apply
// to such a user.
func expandKeys(o *server.Options, authorization any, s nats.Subjects) error {
	blocks := make(map[string]map[string]any)
	for _, user := range userBlocks(authorization) {
		if len(lookup(user, "keys")) == 0 {
			continue
		}
		if len(lookup(user, "user", "username", "nkey")) > 1 { // the keys could end up with the wrong one
			return errors.New("a user with keys has more than one of user, username and nkey; keep one")
		}
		blocks[userName(user)] = user // nats-server rejects duplicate names
	}
	for name, p := range grants(o) {
		settings := lookup(blocks[name], "keys")
		if len(settings) == 0 {
			continue
		}
		if len(ownPermissions(blocks[name])) == 0 {
			*p = nil
		}
		keys, err := parseKeys(settings)
		if err == nil {
			*p, err = keys.Permissions(name, s, *p)
		}
		if err != nil {
			return fmt.Errorf("keys of the user %q: %w", name, err)
		}
	}
	return nil
}

func parseKeys(settings []any) (keys rights.Keys, err error) {
	block, ok := settings[0].(map[string]any)
	if !ok || len(settings) > 1 {
		return keys, errors.New("it must be a single block; " + keysExample)
	}
	for _, name := range slices.Sorted(maps.Keys(block)) {
		prefixes := map[string]*[]string{"read": &keys.Read, "write": &keys.Write}[strings.ToLower(name)]
		if prefixes == nil {
			return keys, fmt.Errorf("unknown field %q; %s", name, keysExample)
		}
		list, ok := block[name].([]any)
		if !ok {
			list = []any{block[name]}
		}
		for _, value := range list {
			prefix, ok := value.(string)
			if !ok {
				return keys, fmt.Errorf("%s contains %v, which is not a string; put each prefix in quotes", name, value)
			}
			*prefixes = append(*prefixes, prefix)
		}
	}
	return keys, nil
}
