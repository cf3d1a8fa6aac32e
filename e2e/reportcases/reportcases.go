// Package reportcases contains reports, and the verdict that both watchcast rollout and the web UI
// must reach on each.
package reportcases

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// Prefix is the prefix of the reports.
const Prefix = "status.web"

// Verdict is one row of the result.
type Verdict struct{ Name, Status, Detail string }

// Digest returns the current digest of a pattern.
func Digest(t *testing.T, n *node.Node, pattern string) string {
	t.Helper()
	m, err := n.Mirror(wait.Bounded(t), pattern)
	must(t, err)
	defer m.Close()
	return protocol.DigestOf(m.State()).String()
}

// Put writes a key that outlives the test, and returns its revision.
func Put(t *testing.T, n *node.Node, key, value string) uint64 {
	t.Helper()
	revision, err := n.Put(wait.Bounded(t), key, []byte(value), node.TTL(time.Hour))
	must(t, err)
	return revision
}

// Report writes the report of a consumer that has applied the current keys of a pattern.
func Report(t *testing.T, n *node.Node, name, pattern string) {
	t.Helper()
	r := protocol.Report{State: protocol.ReportOK, Digests: map[string]string{pattern: Digest(t, n, pattern)}}
	Put(t, n, Prefix+"."+name, string(r.Encode()))
}

// Backup takes a backup, and returns a function that restores it into a node.
func Backup(t *testing.T, n *node.Node) (restore func(*node.Node)) {
	t.Helper()
	var backup bytes.Buffer
	_, err := n.Backup(wait.Bounded(t), &backup)
	must(t, err)
	return func(into *node.Node) {
		t.Helper()
		_, err := into.Restore(wait.Bounded(t), bytes.NewReader(backup.Bytes()))
		must(t, err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Load writes keys and reports, and returns the verdicts in the order in which they must be listed.
func Load(t *testing.T, n *node.Node) []Verdict {
	t.Helper()
	Put(t, n, "idle.a b.\xff", "1")
	Put(t, n, "cfg.a", "1")
	Put(t, n, "shrunk.a", "1")
	kept := Put(t, n, "shrunk.b", "1")
	beforePut, beforeDelete := Digest(t, n, "cfg.>"), Digest(t, n, "shrunk.>")
	put := Put(t, n, "cfg.a", "1") // the same value
	deleted, err := n.Delete(wait.Bounded(t), "shrunk.a")
	must(t, err)
	bad := Put(t, n, "busy.a", "1")
	later := Put(t, n, "other", "1") // a report may give any revision at which its keys were current
	values := strings.NewReplacer(
		"$NOW", fmt.Sprintf(`"cfg.>":%q`, Digest(t, n, "cfg.>")),
		"$OLD", fmt.Sprintf(`"cfg.>":%q`, beforePut),
		"$IDLE", fmt.Sprintf(`"idle.>":%q`, Digest(t, n, "idle.>")),
	)
	const notJSON, invalid = "the report is not a JSON object", "a digest or its pattern is invalid"
	needsPut := fmt.Sprintf("revision 1, needs %d", put)
	rejectedPut := fmt.Sprintf("revision %d rejected: ", put)
	cases := []struct {
		key, value string
		Verdict
	}{
		{"f1", `{"state":"failing","revision":7,"digests":{$NOW},"reason":"bad port"}`, Verdict{"", "failing", rejectedPut + "bad port"}},
		{"f2", `{"state":"failing","digests":{},"reason":"HTTP status 500"}`, Verdict{"", "failing", "unhealthy: HTTP status 500"}},
		{
			"f3", `{"name":"f3<b>\u001b[2J","state":"failing","digests":{},"reason":"<img src=x>\n\u202e\u009b` + strings.Repeat("😀", 400) + `"}`,
			Verdict{"f3<b>\ufffd[2J", "failing", "unhealthy: <img src=x> \ufffd\ufffd" + strings.Repeat("😀", 286)},
		},
		{"f4", `{"state":"failing","revision":7,"digests":{$NOW},"reason":"crash","exited":true}`, Verdict{"", "failing", rejectedPut + "crash"}},
		{
			"f5", fmt.Sprintf(`{"state":"failing","revision":%d,"digests":{$IDLE,$NOW},"reason":"bad"}`, later),
			Verdict{"", "failing", rejectedPut + "bad"},
		},
		{
			"f6", fmt.Sprintf(`{"state":"failing","revision":%d,"digests":{"shrunk.>":%q},"reason":"bad"}`, later, Digest(t, n, "shrunk.>")),
			Verdict{"", "failing", fmt.Sprintf("revision %d rejected: bad", deleted)},
		},
		{ // it started after the deletion, so it knows only of the last put
			"f7", fmt.Sprintf(`{"state":"failing","revision":%d,"digests":{"shrunk.>":%q},"reason":"bad"}`, kept, Digest(t, n, "shrunk.>")),
			Verdict{"", "failing", fmt.Sprintf("revision %d rejected: bad", deleted)},
		},
		{ // a key comes and goes after its report
			"f8", fmt.Sprintf(`{"state":"failing","revision":%d,"digests":{"busy.>":%q},"reason":"bad"}`, bad, Digest(t, n, "busy.>")),
			Verdict{"", "failing", fmt.Sprintf("revision %d rejected: bad", bad)},
		},
		{"m1", "ok", Verdict{"", "malformed", notJSON}},
		{"m2", "null", Verdict{"", "malformed", notJSON}},
		{"m3", "[]", Verdict{"", "malformed", notJSON}},
		{"m4", `{"state":"ok","digests":{},"name":"` + "\xff" + `"}`, Verdict{"", "malformed", notJSON}},
		{"m5", `{"state":"ok","digests":{},"x":"` + strings.Repeat("é", 2048) + `"}`, Verdict{"", "malformed", "the report is larger than 4096 bytes"}},
		{"m6", `{"State":"ok","digests":{$NOW}}`, Verdict{"", "malformed", "the state is not ok, failing or pending"}},
		{"m7", `{"state":"ok","digest":{$OLD}}`, Verdict{"", "malformed", "the field digests is missing"}},
		{"m8", `{"state":"ok","digests":[]}`, Verdict{"", "malformed", "the field digests has the wrong type"}},
		{"m9", `{"state":"ok","revision":-1,"digests":{$NOW}}`, Verdict{"", "malformed", "the field revision has the wrong type"}},
		{"ma", `{"state":"ok","digests":{"cfg.>":"1"}}`, Verdict{"", "malformed", invalid}},
		{"mb", `{"state":"ok","digests":{"cfg.>.a":"0-00000000"}}`, Verdict{"", "malformed", invalid}},
		{"mc", `{"state":"ok","digests":{"*.web.*.*":"0-00000000"}}`, Verdict{"", "malformed", invalid}},
		{"md", `{"state":"ok","digests":{"a%zz":"0-00000000"}}`, Verdict{"", "malformed", invalid}},
		{
			"g1", `{"state":"failing","revision":1,"digests":{$OLD},"reason":"app exited with code 1","exited":true}`,
			Verdict{"", "gone", "failed at revision 1: app exited with code 1"},
		},
		{"g2", `{"state":"ok","digests":{$NOW},"exited":true}`, Verdict{"", "gone", "has stopped reporting"}},
		{"b1", `{"state":"pending"}`, Verdict{"", "behind", "is starting"}},
		{"b2", `{"state":"ok","revision":1,"digests":{$OLD}}`, Verdict{"", "behind", "has " + needsPut}},
		{"b3", `{"state":"failing","revision":1,"digests":{$OLD},"reason":"old"}`, Verdict{"", "behind", "rejected " + needsPut}},
		{"b4", `{"state":"ok","revision":1,"digests":{$IDLE,$OLD}}`, Verdict{"", "behind", "has " + needsPut}},
		{"b5", `{"state":"ok","revision":9999,"digests":{$OLD}}`, Verdict{"", "behind", "has revision 9999, but not the store's keys"}},
		{
			"b6", fmt.Sprintf(`{"state":"ok","revision":%d,"digests":{"shrunk.>":%q}}`, deleted-1, beforeDelete),
			Verdict{"", "behind", fmt.Sprintf("has revision %d, needs a later one", deleted-1)},
		},
		{"b7", `{"state":"pending","reason":"no socket"}`, Verdict{"", "behind", "is starting: no socket"}},
		{"h.1", `{"name":"h","state":"pending"}`, Verdict{"h", "behind", "is starting"}},
		{"db.h.1", `{"name":"h","state":"pending"}`, Verdict{"h (db)", "behind", "is starting"}},
		{"eu.web.h.1", `{"name":"h","state":"pending","digests":{$NOW}}`, Verdict{"h (eu.web, cfg.>, 1)", "behind", "is starting"}},
		{"eu.web.h.2", `{"name":"h","state":"pending","digests":{$NOW}}`, Verdict{"h (eu.web, cfg.>, 2)", "behind", "is starting"}},
		{"eu.web.h.3", `{"name":"h","state":"pending","digests":{$IDLE}}`, Verdict{"h (eu.web, idle.>)", "behind", "is starting"}},
		{"c1", `{"state":"ok","digests":{$NOW},"later field":1,"uptime_ms":"1h","exited":1}`, Verdict{"", "current", ""}},
		{"c2", `{"state":"ok","revision":1,"digests":{$IDLE},"reason":null}`, Verdict{"", "current", ""}},
		{"c3", `{"name":"twin","state":"ok","digests":{"none.*":"0-00000000"}}`, Verdict{"", "current", ""}},
		{"c4", `{"name":"twin","state":"ok","digests":{}}`, Verdict{"", "current", ""}},
		{"c5", `{"name":"` + strings.Repeat("x", 99) + `","state":"ok","digests":{}}`, Verdict{strings.Repeat("x", 63), "current", ""}},
	}
	var all []Verdict
	for _, c := range cases {
		Put(t, n, Prefix+"."+c.key, values.Replace(c.value))
		if c.Name == "" {
			c.Name = c.key
		}
		all = append(all, c.Verdict)
	}
	Put(t, n, "busy.b", "1")
	_, err = n.Delete(wait.Bounded(t), "busy.b")
	must(t, err)
	return all
}

// Expire makes the report under a key, without the prefix, expire now.
func Expire(t *testing.T, n *node.Node, key string) {
	t.Helper()
	must(t, n.Renew(wait.Bounded(t), Prefix+"."+key, time.Millisecond))
}

// Lose lets consumers leave, restart, expire and replace each other. await must wait until the
// result lists these names and statuses, as in "web3 gone, web1 current".
func Lose(t *testing.T, n *node.Node, await func(want string)) {
	t.Helper()
	const old, young = time.Hour, time.Millisecond
	report := func(key string, uptime time.Duration) {
		t.Helper()
		began := time.Now() // the web UI compares times in milliseconds
		wait.Eventually(t, "the clock has advanced", func() bool { return time.Since(began) > 3*young })
		tokens := strings.Split(key, ".")
		r := protocol.Report{Name: tokens[len(tokens)-2], State: protocol.ReportOK, UptimeMillis: uptime.Milliseconds()}
		Put(t, n, Prefix+"."+key, string(r.Encode()))
	}
	leave := func(key string) {
		t.Helper()
		_, err := n.Delete(wait.Bounded(t), Prefix+"."+key)
		must(t, err)
	}
	for _, key := range []string{"web3.1", "web1.1", "web2.1", "spare.1"} {
		report(key, old)
	}
	await("spare current, web1 current, web2 current, web3 current")
	leave("spare.1")
	Expire(t, n, "web3.1")
	await("web3 gone, web1 current, web2 current")

	// Neither a restart nor a consumer of another group replaces it.
	report("web1.1", young)
	leave("web2.1")
	report("web2.2", young)
	report("db.db1.1", young)
	await("web3 gone, db1 current, web1 current, web2 current")
	report("web4.1", young)
	await("db1 current, web1 current, web2 current, web4 current")

	// A new consumer replaces only one, preferably that with its name.
	Expire(t, n, "web1.1")
	Expire(t, n, "web4.1")
	await("web1 gone, web4 gone, db1 current, web2 current")
	report("web4.2", young)
	await("web1 gone, db1 current, web2 current, web4 current")
}

// Restore brings in the report of a consumer that has left, with another cluster's backup, and lets
// it expire. await is as for [Lose].
func Restore(t *testing.T, n *node.Node, await func(want string)) {
	t.Helper()
	reportTo := func(n *node.Node, name string) {
		t.Helper()
		r := protocol.Report{Name: name, State: protocol.ReportOK, UptimeMillis: time.Hour.Milliseconds()}
		Put(t, n, Prefix+"."+name+".1", string(r.Encode()))
	}
	report := func(name string) { reportTo(n, name) }
	other := nodetest.Start(t)
	reportTo(other, "left")
	reportTo(other, "live")
	report("live")
	await("live current")
	Backup(t, other)(n)
	await("left behind, live behind")
	report("live")
	report("later")
	await("left behind, later current, live current")
	Expire(t, n, "left.1")
	await("left gone, later current, live current")
}
