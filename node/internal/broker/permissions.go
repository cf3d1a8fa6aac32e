package broker

import (
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/nats"
)

// serverRequests are the subjects on which a nats-server itself answers requests. It sends the answer
// to the reply subject, and does not check whether the requester may publish there. A request to
// $SYS.REQ.USER.INFO with the reply subject watch.x would forge an event; with kv.delete.k it would
// delete a key. So neither clients nor the node's service may publish there.
const serverRequests = "$SYS.>"

// restrict returns the permissions p, or all permissions if p is nil, without the subjects that only
// nodes may use. Denied subjects override allowed ones in nats-server, also for queue groups, so
// nothing in p can undo this.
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

// bundlesFor derives the permissions for bundles from those for events. A subscription may receive a bundle only if it
// may receive every event that can be in it.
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

// bundlesWith returns patterns for all bundles that can contain an event whose subject matches the given pattern.
func bundlesWith(subject string, s nats.Subjects) []string {
	bundles, events := strings.TrimSuffix(s.AllBundles(), ">"), strings.TrimSuffix(s.Events(">"), ">")
	if !server.SubjectsCollide(subject, events+">") {
		return nil
	}
	keys, below := strings.CutPrefix(subject, events)
	if !below || keys == ">" {
		return []string{s.AllBundles()}
	}
	// The events can be in the bundles of each prefix. The patterns end with the same wildcard as the subscriptions of
	// watches, so nats-server closes a subscription that loses the right, instead of silently dropping its bundles.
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

// setUsers gives a broker the operator's users, which it restricts, and the node's own. If the operator
// has none, clients without credentials become the user anonymous. file may be nil.
func setUsers(o *server.Options, file *Config, own []*server.NkeyUser, anonymous string, s nats.Subjects) {
	o.Users, o.Nkeys, o.NoAuthUser = nil, nil, ""
	if !file.HasUsers() {
		o.NoAuthUser = anonymous
	} else {
		o.AuthTimeout = natsOptions(file).AuthTimeout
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
