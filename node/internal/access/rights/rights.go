// Package rights checks passwords for NATS and HTTP, and applies a user's NATS permissions to HTTP
// requests. A request without a user has no *[User], and may do everything.
package rights

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Permissions for the node's admin endpoints, such as publishing on kv.node.metrics. NATS has no
// such requests. They are under the request root, to which no client can subscribe.
const (
	Status        = "node.status"
	Metrics       = "node.metrics"
	Pprof         = "node.pprof"
	Watchers      = "node.watchers"
	Clients       = "node.clients"
	Members       = "node.members"
	ChangeMembers = "node.members.change"
	Backup        = "node.backup"
	Restore       = "node.restore"
)

// User is a user with a password in the node's file of users. The methods that check permissions
// accept a nil User, which may do everything. Their errors are a [*protocol.Error] that identifies
// the missing permission.
type User struct {
	Name     string
	Password *Password
	subjects protocol.Subjects
	may      *server.Permissions // nil: everything
	flag     string
	changed  context.Context // done when the user is removed or changed
	end      context.CancelFunc
}

// Do checks a request without a key, such as batch or [Metrics].
func (u *User) Do(op string) error {
	if u == nil {
		return nil
	}
	return u.publish(u.subjects.KV + "." + op)
}

// Write checks a change to a key.
func (u *User) Write(o protocol.Operation) error {
	switch o.Kind {
	case protocol.OpCheck: // reveals the key's revision
		return u.request("get", o.Key)
	case protocol.OpUnchanged: // reveals when keys under the prefix have changed
		return u.List(o.Match(), false)
	}
	return u.request(o.Name(), o.Key)
}

// Batch checks several changes. The user needs permission either for batches in a scope that
// contains them all, or for each change. A condition on a prefix needs its own permission either
// way.
func (u *User) Batch(changes []protocol.Operation) error {
	inScope := u.checkScope("batch", protocol.BatchScope(changes)) == nil
	for _, o := range changes {
		if inScope && o.Kind != protocol.OpUnchanged {
			continue
		}
		if err := u.Write(o); err != nil {
			return err
		}
	}
	return nil
}

// MayChange reports whether the user may put or delete at least some of the keys that match a
// pattern.
func (u *User) MayChange(op, pattern string) bool {
	if u.checkScope("batch", pattern) == nil {
		return true
	}
	subject := u.subjects.KV + "." + op + "." + fanout.PlainBlanks(pattern)
	allow, deny := u.may.Publish.Allow, u.may.Publish.Deny // not nil, or batches would be allowed
	if allow == nil {
		allow = []string{">"}
	}
	return !within(subject, deny) && slices.ContainsFunc(allow, func(allowed string) bool {
		return server.SubjectsCollide(allowed, subject) && !within(allowed, deny)
	})
}

func (u *User) request(op, key string) error {
	if u == nil {
		return nil
	}
	return u.publish(u.subjects.Request(op, key))
}

// Get checks a read of a key. Permission for linearizable reads also covers stale ones.
func (u *User) Get(key string, stale bool) error {
	return either(stale, func(op string) error { return u.request(op, key) }, "get")
}

// List checks a read of all keys that match a pattern, like Get. If the pattern is a single key,
// permission to get it is enough.
func (u *User) List(pattern string, stale bool) error {
	err := either(stale, func(op string) error { return u.checkScope(op, pattern) }, "list")
	if key, bad := fanout.ParseSubjectForm(pattern); err != nil && bad == nil && u.Get(key, stale) == nil {
		return nil
	}
	return err
}

// Listed returns the scopes under a pattern such as app.> that the permissions explicitly allow the
// user to list. They are sorted, and none contains another.
func (u *User) Listed(pattern string, stale bool) (scopes []string) {
	if u == nil || u.may == nil || u.may.Publish == nil {
		return nil
	}
	var all []string
	prefix := strings.TrimSuffix(fanout.PlainBlanks(pattern), ">")
	for _, allowed := range u.may.Publish.Allow {
		for _, op := range []string{".list.", ".stale.list."} {
			scope, ok := strings.CutPrefix(allowed, u.subjects.KV+op)
			scope = fanout.PlainBlanks(scope)
			if ok && strings.HasPrefix(scope, prefix) && scope != allKeys && checkPrefix(scope) == nil && u.List(scope+".>", stale) == nil {
				all = append(all, scope)
			}
		}
	}
	slices.Sort(all) // so that one that contains another comes first
	for _, scope := range all {
		if !slices.ContainsFunc(scopes, func(outer string) bool { return strings.HasPrefix(scope+".", outer+".") }) {
			scopes = append(scopes, scope)
		}
	}
	return scopes
}

// Since checks a read of past changes to the keys that match a pattern.
func (u *User) Since(pattern string) error {
	return either(true, func(op string) error { return u.checkScope(op, pattern) }, "since")
}

func either(stale bool, decide func(op string) error, op string) error {
	err := decide(op)
	if err != nil && stale && decide("stale."+op) == nil {
		return nil
	}
	return err
}

// checkScope checks a list, since or batch request for a pattern. Over NATS such a request can use
// any scope that contains the pattern, so one permitted scope is enough.
func (u *User) checkScope(op, pattern string) error {
	if u == nil {
		return nil
	}
	tokens := strings.Split(fanout.PlainBlanks(cmp.Or(pattern, ">")), ".")
	if wild := slices.IndexFunc(tokens, func(token string) bool { return token == "*" || token == ">" }); wild >= 0 {
		tokens = tokens[:wild]
	}
	subject := func(scope []string) string { return strings.Join(append([]string{u.subjects.KV, op}, scope...), ".") }
	err := u.publish(subject(tokens))
	for n := range tokens {
		if err != nil && u.publish(subject(tokens[:n])) == nil {
			return nil
		}
	}
	return err
}

func (u *User) publish(subject string) error {
	if u.may == nil || permits(u.may.Publish, subject) {
		return nil
	}
	return u.permissionErr("publish", subject)
}

// Watch checks a watch of a pattern.
func (u *User) Watch(pattern string) error {
	if u == nil || u.may == nil || permits(u.may.Subscribe, u.subjects.Events(pattern)) {
		return nil
	}
	return u.permissionErr("subscribe", u.subjects.Events(pattern))
}

// Hides returns a function that reports whether a watch of some patterns must not show a key,
// because the user may not subscribe to it. It returns nil if the watch may show all that match.
func (u *User) Hides(patterns ...string) func(key string) bool {
	if u == nil || u.may == nil || u.may.Subscribe == nil {
		return nil
	}
	for _, pattern := range patterns {
		events := u.subjects.Events(pattern)
		if slices.ContainsFunc(u.may.Subscribe.Deny, func(denied string) bool { return server.SubjectsCollide(denied, events) }) {
			return func(key string) bool { return within(u.subjects.Event(key), u.may.Subscribe.Deny) }
		}
	}
	return nil
}

// Changed returns a context that is done when the user is removed, or its password or permissions
// change.
func (u *User) Changed() context.Context {
	if u == nil {
		return context.Background()
	}
	return u.changed
}

func (u *User) permissionErr(action, subject string) error {
	if prefixes, ok := Prefixes(u.may, u.subjects); ok {
		if reason := prefixes.Explain(u.subjects, subject); reason != "" {
			return &protocol.Error{Code: http.StatusForbidden, Description: reason}
		}
	}
	return &protocol.Error{Code: http.StatusForbidden, Description: fmt.Sprintf("the user %q has no permission to %s on %s; add it in the %s file", u.Name, action, subject, u.flag)}
}

// permits follows nats-server: a missing allow list allows everything, and the deny list takes
// precedence.
func permits(p *server.SubjectPermission, subject string) bool {
	return p == nil || (p.Allow == nil || within(subject, p.Allow)) && !within(subject, p.Deny)
}

// within reports whether one of the patterns matches all that a subject does. A pattern for a queue
// group, such as "watch.> workers", matches none.
func within(subject string, patterns []string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		return !strings.Contains(pattern, " ") && server.SubjectMatchesFilter(subject, pattern)
	})
}

type userKey struct{}

// With returns a context for the requests of a user.
func With(ctx context.Context, u *User) context.Context { return context.WithValue(ctx, userKey{}, u) }

// Of returns the user who sent a request, or nil.
func Of(ctx context.Context) *User {
	u, _ := ctx.Value(userKey{}).(*User)
	return u
}
