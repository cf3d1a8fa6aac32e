//go:build clients

package clients_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node"
)

// acceptedRules hold for a mirror with apply, with or without a cache file.
var acceptedRules = map[string]func(*testing.T, service, conditions){
	"a rejected value reaches no read":    rejectedThenGood,
	"a rejected first state is not shown": rejectedFirstState,
	"a resync may be rejected":            rejectedResync,
	"reads are in clear text":             openedReads,
	"a revision of another cluster":       rejectedInAnotherCluster,
	"another key before a rejection":      otherKeyBeforeRejection,
	"another key before a rejected layer": otherKeyBeforeRejectedLayer,
}

func TestReadsFollowAcceptedStates(t *testing.T) {
	t.Parallel()
	for rule, scenario := range acceptedRules {
		for name, c := range map[string]conditions{"with a file": {}, "without a file": {noCache: true}} {
			t.Run(rule+" "+name, func(t *testing.T) {
				eachOf(t, func(t *testing.T, l language) { scenario(t, newService(t, l), c) }, golang, python, asyncio, javascript)
			})
		}
	}
}

// shows checks, without waiting, what the mirror's state and its single reads return.
func (d *driver) shows(want values, stale string) {
	d.t.Helper()
	got := result[mirrored](d, "peek")
	if !maps.Equal(got.Values, want) || !strings.Contains(got.Stale, stale) || stale == "" && got.Stale != "" {
		d.t.Errorf("the mirror is %+v, want %v and the reason %q", got, want, stale)
	}
	for key, origin := range result[values](d, "origins") {
		if !strings.HasSuffix(origin, "="+want[key]) {
			d.t.Errorf("a read returns %s, want %q", origin, want[key])
		}
	}
}

func (d *driver) yields(want ...string) {
	d.t.Helper()
	if got := result[[]string](d, "changed"); !slices.Equal(got, want) {
		d.t.Errorf("the changed keys are %q, want %q", got, want)
	}
}

func rejectedThenGood(_ *testing.T, s service, c conditions) {
	at := s.newSite(old)
	d := s.open(at.url, c).driver
	d.yields("app.a", "app.b")
	accepted := at.put("app.a", "new")
	d.do("wait", accepted)
	d.yields("app.a")

	for _, key := range []string{"app.c", "app.d", "other"} {
		d.fails("Rejected", "wait", at.put(key, "bad"))
	}
	d.fails("Rejected", "wait", 0)
	d.do("wait", accepted)
	d.shows(changed, "rejected")

	at.put("app.c", "1")
	d.do("wait", result[uint64](d, "delete", "app.d"))
	d.shows(with(changed, "app.c", "1"), "")
	d.yields("app.c")
}

// otherKeyBeforeRejection: no message names the other key's revision, but the accepted state is that
// of the store until the first change that follows it.
func otherKeyBeforeRejection(_ *testing.T, s service, c conditions) {
	at := s.newSite(old)
	d := s.open(at.url, c).driver
	before, first := at.put("other", "1"), at.put("app.a", "bad")
	between, second := at.put("other", "2"), at.put("app.a", "bad")
	d.awaitStale("rejected") // an earlier wait could make Go catch up by a difference
	d.fails("Rejected", "wait", second)
	d.do("wait", before)
	d.fails("Rejected", "wait", first)
	d.fails("Rejected", "wait", between)
}

func otherKeyBeforeRejectedLayer(t *testing.T, s service, c conditions) {
	s.layers = []string{"shared.>", "app.>"}
	otherKeyBeforeRejection(t, s, c)
}

// TestOtherKeyWhileApplyIsBusy: the rejected change arrives before the state ahead of it is accepted.
// TestAcceptedUntilTheFirstChange in package nats covers Go.
func TestOtherKeyWhileApplyIsBusy(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		s := newService(t, l)
		at := s.newSite(old)
		d := s.open(at.url, conditions{noCache: true}).driver
		at.put("app.a", "hang")
		d.awaitLog("hanging")
		before, bad := at.put("other", "1"), at.put("app.a", "bad")
		d.fails("Unavailable", "wait", bad, 0.1)
		d.do("resume")
		d.fails("Rejected", "wait", bad)
		d.do("wait", before)
	}, python, asyncio, javascript)
}

// rejectedFirstState: without good keys, Go does not start, and the other mirrors are empty.
func rejectedFirstState(t *testing.T, s service, c conditions) {
	at, want := s.newSite(old), values{}
	if !c.noCache {
		s.runOnce(at, old)
		s.edit("revision", 1000) // must not pass for the awaited one
		want = old
	}
	revision := at.put("app.a", "bad")
	a := s.launch(at.url, c)
	if opened := a.opened(); opened != (s.language.usesHTTP() || !c.noCache) {
		t.Fatalf("started = %v, want %v", opened, !opened)
	} else if opened {
		a.driver.fails("Rejected", "wait", revision)
		a.driver.shows(want, "app.a is bad")
		a.driver.do("wait", at.put("app.a", "new"))
		a.driver.shows(changed, "")
		a.driver.yields("app.a", "app.b")
	}
}

func rejectedResync(t *testing.T, s service, c conditions) {
	at := s.newSite(old)
	d := s.open(at.url, c).driver
	at.Refuse()
	batch(t, at.Node, node.OpPut("app.a", []byte("new")), node.OpPut("app.b", []byte("bad")))
	revision := at.put("other", "1")
	at.Allow()
	d.fails("Rejected", "wait", revision)
	d.awaitStale("rejected") // the end of the outage may follow the changes
	d.shows(old, "rejected")
	d.do("wait", at.put("app.b", "old"))
	d.shows(changed, "")
}

func openedReads(t *testing.T, s service, c conditions) {
	identity, seal := newIdentity(t)
	stored := values{"app.a": seal("app.a", "secret")}
	at := s.newSite(stored)
	c.identity = identity
	d := s.open(at.url, c).driver
	d.shows(values{"app.a": "secret"}, "")
	d.fails("Rejected", "wait", at.put("app.a", seal("app.a", "bad")))
	d.shows(values{"app.a": "secret"}, "rejected")
	stored["app.a"] = seal("app.a", "rotated")
	at.put("app.a", stored["app.a"])
	d.do("wait", at.put("other", "1"))
	d.shows(values{"app.a": "rotated"}, "")
	if !c.noCache {
		s.awaitSaved(stored)
	}
}

// rejectedInAnotherCluster: the accepted state has a higher revision than the rejected one.
func rejectedInAnotherCluster(_ *testing.T, s service, c conditions) {
	at := s.newSite(old)
	for range 20 {
		at.put("app.a", "old")
	}
	d := s.open(at.url, c).driver
	at.replace(values{"app.a": "bad", "app.b": "old"})
	d.awaitStale("rejected")
	d.fails("Rejected", "wait", at.put("app.b", "new"))
	d.shows(old, "rejected")
}
