package rights

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Grant is what [Audit] needs to know about a user.
type Grant struct {
	Name    string
	Written *server.Permissions // as in the file, with keys expanded; nil: an administrator
	Tight   *server.Permissions // the result of [Tighten]
	// Foreign reports whether a prefix is the private inbox of a user with other rights.
	Foreign func(inbox string) bool
}

// Audit returns one line for each rule of a user that can be bypassed, with its correction. Once
// all corrections are made, Audit finds nothing.
func Audit(g Grant, subjects protocol.Subjects) []string {
	if g.Tight == nil {
		return nil
	}
	_ = subjects.Check() // fills in the defaults; invalid roots are reported elsewhere
	a := audit{Grant: g, subjects: subjects, inbox: protocol.PrivateInbox(g.Name) + ".>"}
	a.publish, a.subscribe = newSide("publish", g.Tight.Publish), newSide("subscribe", g.Tight.Subscribe)
	if g.Tight.Publish == nil {
		a.report(`permissions has no publish rule, which allows every read, write and restore, whatever default_permissions says; add publish: {deny: ">"}, or list the subjects that the user needs`)
		a.publish.deny = []string{">"}
	}
	if g.Tight.Subscribe == nil {
		a.report(`permissions has no subscribe rule, which allows watching every key, whatever default_permissions says; add subscribe: %q, or list the subjects that the user needs`, a.inbox)
		a.subscribe.allow = []string{a.inbox}
	}
	a.checkDenyRules(a.publish, g.Written.Publish)
	a.checkDenyRules(a.subscribe, g.Written.Subscribe)
	a.checkStars()
	a.checkInboxes()
	return a.lines
}

// audit applies each correction to its copy of the rules, so that later lines build on it.
type audit struct {
	Grant
	subjects           protocol.Subjects
	inbox              string
	publish, subscribe *side
	lines              []string
}

func (a *audit) report(format string, args ...any) {
	if line := fmt.Sprintf(format, args...); !slices.Contains(a.lines, line) {
		a.lines = append(a.lines, line)
	}
}

// way is a pattern of subjects on one side.
type way struct {
	side    *side
	pattern string
}

func (a *audit) checkDenyRules(s *side, written *server.SubjectPermission) {
	if written == nil {
		return
	}
	for _, entry := range written.Deny {
		subject, queue := splitQueue(entry)
		if err := a.checkPattern(subject); err != nil {
			a.report(`denying %q has no effect, because it matches no key (%s); remove it, or deny whole tokens, as in "%s.secret.>"`,
				entry, strings.TrimPrefix(err.Error(), "fanout: "), a.subjects.Watch)
			continue
		}
		closed := make(map[*side][]string)
		// A correction is a deny rule itself, and must hold as well.
		for pending := a.bypasses(s, subject); len(pending) > 0; pending = pending[1:] {
			if w := pending[0]; w.side.reaches(w.pattern) {
				w.side.deny = append(w.side.deny, w.pattern)
				closed[w.side] = append(closed[w.side], strconv.Quote(fanout.EscapeBlanks(w.pattern)))
				pending = append(pending, a.bypasses(w.side, w.pattern)...)
			}
		}
		var additions []string
		for _, s := range []*side{a.publish, a.subscribe} {
			if closed[s] != nil {
				additions = append(additions, fmt.Sprintf("[%s] to the deny list of %s", strings.Join(closed[s], ", "), s.name))
			}
		}
		fault := "can be bypassed through other subjects"
		if queue != "" {
			fault = fmt.Sprintf("applies only to the queue group %q (write a space in a key as %%20)", queue)
		}
		if additions != nil {
			a.report("denying %q %s; add %s", entry, fault, strings.Join(additions, " and "))
		}
	}
}

// checkPattern returns an error if a denied subject is meant for keys, but cannot match one.
func (a *audit) checkPattern(subject string) error {
	roots := []string{a.subjects.Watch}
	for _, op := range slices.Concat(readRequests, writeRequests) {
		roots = append(roots, a.request(op))
	}
	for _, root := range roots {
		if pattern, ok := strings.CutPrefix(subject, root+"."); ok {
			return fanout.CheckPattern(pattern)
		}
	}
	return nil
}

func (a *audit) request(op string) string { return a.subjects.KV + "." + op }

// bypasses returns the ways to do what a deny rule on side s forbids.
func (a *audit) bypasses(s *side, denied string) (ways []way) {
	// keysOf returns the keys or scopes that the rule denies under a root. On the wrong side, a rule
	// for particular keys denies nothing, but shows the same intent.
	keysOf := func(rightSide *side, root string) (string, bool) {
		keys, ok := strings.CutPrefix(intersect(denied, root+".>"), root+".")
		return keys, ok && (s == rightSide || keys != allKeys && strings.HasPrefix(denied, root+"."))
	}
	// Denying all events rules out watches, and not particular keys.
	if keys, ok := keysOf(a.subscribe, a.subjects.Watch); ok && keys != allKeys {
		ways = append(ways, a.reads(keys)...)
	}
	if keys, ok := keysOf(a.publish, a.request("get")); ok {
		ways = append(ways, a.reads(keys)...)
	}
	for _, op := range []string{"put", "delete", "renew"} {
		if keys, ok := keysOf(a.publish, a.request(op)); ok {
			ways = append(ways, way{a.publish, a.request(op) + "." + keys})
			ways = slices.Concat(ways, a.scopes(keys, "batch"), a.admin(Restore, ChangeMembers))
		}
	}
	// A rule for a scope rules out one kind of request, which wider scopes and followers also serve.
	for _, ops := range [][]string{{"list", "stale.list"}, {"since", "stale.since"}, {"batch"}} {
		if scope, ok := keysOf(a.publish, a.request(ops[0])); ok {
			ways = append(ways, a.scopes(scope, ops...)...)
		} else if s == a.publish && server.SubjectMatchesFilter(a.request(ops[0]), denied) {
			ways = append(ways, a.admin(ops...)...)
		}
	}
	if s == a.publish && server.SubjectMatchesFilter(a.request(Members), denied) {
		ways = append(ways, a.admin(ChangeMembers)...)
	}
	return ways
}

// reads returns the ways to read the keys that match a pattern. A new member gets a copy of them.
func (a *audit) reads(keys string) []way {
	ways := []way{{a.publish, a.request("get." + keys)}, {a.publish, a.request("stale.get." + keys)}}
	if keys != allKeys { // a user who may get no key can be meant to receive events only
		ways = append(ways, way{a.subscribe, a.subjects.Watch + "." + keys})
	}
	return slices.Concat(ways, a.scopes(keys, "list", "stale.list", "since", "stale.since"), a.admin(Backup, ChangeMembers))
}

// scopes returns the requests whose scope contains a key that matches a pattern.
func (a *audit) scopes(keys string, ops ...string) (ways []way) {
	for _, op := range ops {
		subject := a.request(op)
		ways = append(ways, way{a.publish, subject})
		for token := range strings.SplitSeq(keys, ".") {
			subject += "." + token
			ways = append(ways, way{a.publish, subject})
		}
	}
	return ways
}

// admin returns requests without a key or scope.
func (a *audit) admin(ops ...string) (ways []way) {
	for _, op := range ops {
		ways = append(ways, way{a.publish, a.request(op)})
	}
	return ways
}

// checkStars reports the gaps that [Tighten] cannot close; see starGap.
func (a *audit) checkStars() {
	if a.Tight.Subscribe == nil {
		return
	}
	allow := a.Tight.Subscribe.Allow
	for _, entry := range allow {
		deeper, deniable := starGap(entry, allow)
		if deeper != "" && !deniable && !within(deeper, a.Tight.Subscribe.Deny) && server.SubjectsCollide(deeper, a.subjects.Events(allKeys)) {
			a.report("allowing %q also lets NATS clients subscribe to %q, because nats-server matches > against *; replace it with the subjects of single keys, or remove the entries that overlap %q",
				entry, strings.TrimSuffix(deeper, "*.>")+">", deeper)
		}
	}
}

// checkInboxes reports subscriptions to the replies of other users, unless the user can read every
// key anyway.
func (a *audit) checkInboxes() {
	events := a.subjects.Events(allKeys)
	if a.publish.covers(a.request("list")) || a.publish.covers(a.request("stale.list")) || a.subscribe.covers(events) {
		return
	}
	for _, entry := range a.subscribe.allow {
		first, _, _ := strings.Cut(entry, ".")
		// Clients put a random token after the prefix, which a literal token cannot match.
		inboxes := []string{"_INBOX." + anyToken, "_INBOX_" + anyToken + "." + anyToken}
		if a.Foreign(first) {
			inboxes = append(inboxes, first+"."+anyToken)
		}
		only := side{allow: []string{entry}, deny: a.subscribe.deny}
		if !slices.ContainsFunc(inboxes, func(inbox string) bool { return only.reaches(inbox) || only.reaches(inbox+".>") }) {
			continue
		}
		var instead []string
		for _, pattern := range []string{intersect(entry, events), intersect(entry, "_"+events), a.inbox} {
			if pattern != "" {
				instead = append(instead, strconv.Quote(pattern))
			}
		}
		if list := strings.Join(instead, ", "); a.Tight.Subscribe.Allow == nil {
			a.report("subscribe has no allow list, which exposes the replies to other users, with the values that they read; add allow: [%s]", list)
		} else {
			a.report("subscribing to %q exposes the replies to other users, with the values that they read; replace it with %s", entry, list)
		}
	}
}
