package rights

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

var (
	quoted       = regexp.MustCompile(`"([^"]*)"`)
	denyAdvice   = regexp.MustCompile(`\[([^\]]*)\] to the deny list of (\w+)`)
	inboxAdvice  = regexp.MustCompile(`(?:subscribing to "([^"]*)".*replace it with|add allow:) (.*)`)
	testSubjects = protocol.Subjects{Watch: "watch", KV: "kv"}
)

func unquoteAll(list string) (items []string) {
	for _, m := range quoted.FindAllStringSubmatch(list, -1) {
		items = append(items, m[1])
	}
	return items
}

// correct follows the advice in the lines of an audit.
func correct(p *server.Permissions, lines []string) {
	for _, line := range lines {
		for _, m := range denyAdvice.FindAllStringSubmatch(line, -1) {
			side := map[string]*server.SubjectPermission{"publish": p.Publish, "subscribe": p.Subscribe}[m[2]]
			side.Deny = append(side.Deny, unquoteAll(m[1])...)
		}
		if m := inboxAdvice.FindStringSubmatch(line); m != nil {
			kept := slices.DeleteFunc(p.Subscribe.Allow, func(entry string) bool { return entry == m[1] })
			p.Subscribe.Allow = append(kept, unquoteAll(m[2])...)
		}
	}
}

// TestCorrectedRulesHaveNoBypass corrects random rules as the audit advises. The audit must then
// accept them, and the checks of requests must keep every denied key closed.
func TestCorrectedRulesHaveNoBypass(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	several := func(most int, one func() string) (all []string) {
		for range r.IntN(most + 1) {
			all = append(all, one())
		}
		return all
	}
	pattern := func() string { return pick("a", "a.>", "a.b", "a.b.>", "*.b", "a.*.c", "b.>") }
	request := func() string {
		op := "kv." + pick("get", "stale.get", "list", "stale.list", "since", "stale.since", "put", "delete", "batch", "*")
		return pick(op+"."+pattern(), op+"."+pattern(), op+".>", op, "kv.node.>")
	}
	event := func() string { return "watch." + pattern() }
	for range 3000 {
		p := &server.Permissions{
			Publish:   &server.SubjectPermission{Allow: several(6, request), Deny: several(2, request)},
			Subscribe: &server.SubjectPermission{Allow: several(3, func() string { return pick(event(), event(), ">", "_INBOX.>") }), Deny: several(1, event)},
		}
		audit := func() (*User, []string) {
			tight, err := Tighten(p, testSubjects)
			if err != nil {
				t.Fatal(err)
			}
			return &User{subjects: testSubjects, may: tight}, Audit(Grant{"u", p, tight, func(string) bool { return false }}, testSubjects)
		}
		_, lines := audit()
		correct(p, lines)
		u, left := audit()
		if left != nil {
			t.Fatalf("after\n%s\n%+v and %+v still have:\n%s", strings.Join(lines, "\n"), p.Publish, p.Subscribe, strings.Join(left, "\n"))
		}
		for _, key := range []string{"a", "b", "a.b", "a.x", "x.b", "a.b.c", "a.x.c", "a.b.c.d", "b.x.y"} {
			listed := u.List(key, true) == nil || u.Since(key) == nil || u.Do(Backup) == nil
			hidden := within("watch."+key, p.Subscribe.Deny) || within("kv.get."+key, p.Publish.Deny)
			if hidden && (listed || u.Do(ChangeMembers) == nil) || within("watch."+key, p.Subscribe.Deny) && u.Watch(key) == nil {
				t.Fatalf("%+v and %+v are accepted, but show %s", p.Publish, p.Subscribe, key)
			}
			frozen := within("kv.put."+key, p.Publish.Deny) || within("kv.delete."+key, p.Publish.Deny)
			if frozen && (u.checkScope("batch", key) == nil || u.Do(Restore) == nil || u.Do(ChangeMembers) == nil) {
				t.Fatalf("%+v is accepted, but can change %s", p.Publish, key)
			}
			if hidden && permits(u.may.Subscribe, "_INBOX.x.y") && u.Hides(">") != nil {
				t.Fatalf("%+v is accepted, but shows the replies about %s", p.Subscribe, key)
			}
		}
	}
}
