package access_test

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
)

// This file generates users, and decides what they may read without the code under test.

// Prefixes and keys in subject form, chosen to be easily confused. Keys that end in ~ and a letter
// can be recognized by name in any reply.
var (
	modelPrefixes = []string{"a", "a.b", "a.b.c", "ab", "all", "n\u00a0b", "n\u00a0b.x"}
	modelKeys     = []string{"a", "a%2E", "a-b.~A", "a.~B", "a.%2E~C", "a.b", "a.b.~D", "a.b.c.~E", "a.bc.~F", "ab", "ab.~G", "all.~H",
		"n\u00a0b.~I", "n\u00a0b.x.~J", "z.~K", "z.gone~L", "a.b.gone~M"}
	modelPatterns = []string{">", "*", "*.>", "*.*", "a", "a.>", "a.*", "a.*.>", "a.b", "a.b.>", "a.b.c.>", "ab.>", "all.>", "n\u00a0b.>", "n%C2%A0b.x.>", "z.>"}
)

// right is a way of reading a key. A user with permissions can have each without the others.
type right string

const (
	getRight   right = "get"
	listRight  right = "list"
	sinceRight right = "since"
	watchRight right = "watch"
)

type rule struct{ allow, deny []string } // a nil allow list allows everything

func (r rule) permits(subject string) bool {
	matches := func(pattern string) bool { return subjectMatches(pattern, subject) }
	return (r.allow == nil || slices.ContainsFunc(r.allow, matches)) && !slices.ContainsFunc(r.deny, matches)
}

func (r rule) String() string {
	if r.allow == nil {
		return "{deny: " + confList(r.deny) + "}"
	}
	return "{allow: " + confList(r.allow) + ", deny: " + confList(r.deny) + "}"
}

func confList(items []string) string {
	if len(items) == 0 {
		return "[]"
	}
	return `["` + strings.Join(items, `", "`) + `"]`
}

func subjectMatches(pattern, subject string) bool {
	want, got := strings.Split(strings.ReplaceAll(pattern, "%C2%A0", "\u00a0"), "."), strings.Split(subject, ".")
	for i, token := range want {
		switch {
		case i == len(got):
			return false
		case token == ">":
			return true
		case token != "*" && token != got[i]:
			return false
		}
	}
	return len(want) == len(got)
}

// modelUser has either keys or permissions.
type modelUser struct {
	name               string
	hasKeys            bool
	read, write        []string
	publish, subscribe rule
}

func (u *modelUser) String() string {
	if u.hasKeys {
		return fmt.Sprintf("{user: %s, password: p, keys: {read: %s, write: %s}}", u.name, confList(u.read), confList(u.write))
	}
	return fmt.Sprintf("{user: %s, password: p, permissions: {publish: %v, subscribe: %v}}", u.name, u.publish, u.subscribe)
}

func (u *modelUser) may(r right, key string) bool {
	if u.hasKeys {
		return slices.ContainsFunc(slices.Concat(u.read, u.write), func(prefix string) bool { return strings.HasPrefix(key+".", prefix+".") })
	}
	request := func(suffix string) bool {
		return u.publish.permits("kv."+string(r)+suffix) || u.publish.permits("kv.stale."+string(r)+suffix)
	}
	switch r {
	case watchRight:
		return u.subscribe.permits("watch." + key)
	case getRight:
		return request("." + key)
	}
	scope := ""
	for token := range strings.SplitSeq(key, ".") {
		if request(scope) {
			return true
		}
		scope += "." + token
	}
	return request(scope)
}

func randomUser(r *rand.Rand, i int) *modelUser {
	u := &modelUser{name: fmt.Sprint("u", i), hasKeys: i%2 == 0}
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	several := func(most int, one func() string) []string {
		all := []string{}
		for range r.IntN(most + 1) {
			all = append(all, one())
		}
		return all
	}
	prefix := func() string { return pick(modelPrefixes...) }
	if u.hasKeys {
		u.read, u.write = several(2, prefix), several(1, prefix)
		return u
	}
	request := func() string {
		return "kv." + pick("", "stale.") + pick("get", "list", "since", "*") + "." + prefix() + pick("", "", ".>", ".*")
	}
	u.publish = rule{several(8, request), several(2, request)}
	if r.IntN(5) == 0 {
		u.publish.allow = nil
	}
	u.subscribe.deny = several(3, func() string { return pick("watch.", "watch.", "*.") + prefix() + pick("", ".>", ".>", ".*") })
	inbox := "_INBOX_" + u.name + ".>"
	switch r.IntN(4) {
	case 0:
	case 1: // alone, because next to a deeper entry a star is rejected
		u.subscribe.allow = []string{inbox, "watch." + prefix() + ".*"}
	default:
		u.subscribe.allow = append(several(3, func() string { return "watch." + pick(prefix(), prefix()+".>", prefix()+".>", ">") }), inbox, "_watch.>")
	}
	return u
}

var (
	denyAdvice  = regexp.MustCompile(`\["([^\]]*)"\] to the deny list of (\w+)`)
	allowAdvice = regexp.MustCompile(`add allow: \["(.*)"\]`)
)

// correct follows the advice for the rules of u that can be bypassed. After that, no right may
// reach a key whose events are denied.
func correct(t *testing.T, u *modelUser) *modelUser {
	t.Helper()
	file, err := broker.ReadConfig(clustertest.NATSConfigFile(t, usersText(u.String())), nats.Subjects{})
	if err != nil {
		t.Fatal(err)
	}
	for _, flaw := range file.Flaws() {
		for _, m := range denyAdvice.FindAllStringSubmatch(flaw, -1) {
			side := map[string]*rule{"publish": &u.publish, "subscribe": &u.subscribe}[m[2]]
			side.deny = append(side.deny, strings.Split(m[1], `", "`)...)
		}
		if m := allowAdvice.FindStringSubmatch(flaw); m != nil {
			u.subscribe.allow = strings.Split(m[1], `", "`)
		}
	}
	for _, key := range modelKeys {
		denied := !rule{deny: u.subscribe.deny}.permits("watch." + key)
		if denied && (u.may(getRight, key) || u.may(listRight, key) || u.may(sinceRight, key)) {
			t.Errorf("%v can read %s despite a deny rule", u, key)
		}
	}
	return u
}
