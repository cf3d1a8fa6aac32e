//go:build released

package e2e

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
)

// These tests check that this version is compatible with the released one. Its data opens without a
// loss. Its nodes and new ones form a cluster during a rolling upgrade. Every flag, route, field and
// metric still exists. make released builds the released programs, and sets RELEASED to their
// directory.

func released(t *testing.T, program string) string {
	t.Helper()
	dir := os.Getenv("RELEASED")
	if dir == "" {
		t.Fatal("RELEASED is not set; run make released")
	}
	return filepath.Join(dir, program)
}

// The releases, in order.
const (
	v01 = iota + 1
	v02
	v03
	v04
	v05
	v06
	v07
	v08
	v09
	v010
)

// releases maps the commit of each release to its number.
var releases = map[string]int{
	"704ce69": v01, "979dd27": v02, "31491a2": v03, "f38ae014": v04, "4ea64c6c": v05,
	"3acfe4d3": v06, "cf4bc221": v07, "e1dcd3fc": v08, "069d4868": v09, "507b86b5": v010,
}

// release returns the release under test.
func release(t *testing.T) int {
	t.Helper()
	commit := filepath.Base(released(t, ""))
	version, ok := releases[commit]
	if !ok {
		t.Fatalf("%s is not a known release; add it to releases", commit)
	}
	return version
}

// The tests that do not apply to the release under test are deselected, so that they count as neither passed nor skipped.
func init() {
	version := releases[filepath.Base(os.Getenv("RELEASED"))]
	for name, applies := range map[string]bool{
		"TestBootstrapWithAReleasedNode":    version > v01,  // 0.1 does not take part in the agreement on the initial members
		"TestSimultaneousUpgradesTakeTurns": version > v01,  // 0.1 had no package, and does not serve keys over HTTP
		"TestUpgradeAboveTheQuota":          version >= v03, // an older leader cannot be asked to transfer leadership
		"TestMigrationToHistory":            version < v04,  // later releases start with history
		"TestReleasedHistorySurvives":       version >= v04, // 0.4 added history
		"TestUpgradeToFormat4":              version == v04, // only 0.4 has format 3
		"TestFormat4KeepsItsRules":          version >= v05, // 0.5 added format 4
	} {
		if version != 0 && !applies {
			deselected = append(deselected, "^"+name+"$")
		}
	}
}

// fill writes keys of every kind, and 9 MB of long values.
func fill(n node) {
	n.t.Helper()
	mustMatch(n.t, "put", n.nats("req", "kv.put.app.color", "blue"), `Watch-Rev`)
	mustMatch(n.t, "put", n.nats("req", "kv.put.app.color", "green"), `Watch-Rev`)
	mustMatch(n.t, "escaped key", n.nats("req", "kv.put.a%20bé", "x"), `Watch-Rev`)
	mustMatch(n.t, "time to live", n.nats("req", "kv.put.lease", "x", "-H", "Kv-TTL:10h"), `Watch-Rev`)
	mustMatch(n.t, "request id", n.nats("req", "kv.put.once", "x", "-H", "Kv-If-Rev:0", "-H", "Kv-Request-Id:17"), `Watch-Rev`)
	mustMatch(n.t, "put", n.nats("req", "kv.put.gone", "x"), `Watch-Rev`)
	mustMatch(n.t, "delete", n.nats("req", "kv.delete.gone", ""), `Watch-Rev`)
	mustMatch(n.t, "batch", n.nats("req", "kv.batch", `[{"op":"put","key":"b.1","value":"1"},{"op":"put","key":"b.2","value":"2"}]`), `Watch-Rev`)
	client := n.client()
	for i := range 10 {
		if _, err := client.Put(n.t.Context(), fmt.Sprintf("large.%d", i), bytes.Repeat([]byte{byte(i)}, 900_000)); err != nil {
			n.t.Fatal(err)
		}
	}
}

func (n node) client() *nats.Client {
	n.t.Helper()
	client, err := nats.NewClient(nats.ClientOptions{Conn: natstest.Connect(n.t, n.url, nats.ClientConn()...), Timeout: waitTimeout})
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(client.Close)
	return client
}

// holds returns every key of a node, with its revision, time and value.
func (n node) holds() (all []string) {
	n.t.Helper()
	list, err := n.client().List(n.t.Context(), ">")
	if err != nil {
		n.t.Fatal(err)
	}
	for e, err := range list.All() {
		if err != nil {
			n.t.Fatal(err)
		}
		all = append(all, fmt.Sprintf("%q revision %d at %s: %x", e.Key, e.Revision, e.Time.UTC().Format(time.RFC3339Nano), sha256.Sum256(e.Value)))
	}
	return all
}

func httpURL(n node) string { return n.waitFor(`HTTP\s+(http://\S+)`)[1] }

func TestReleasedDataOpens(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		end  func(node)
	}{
		{"stopped", func(n node) { n.stop() }},
		{"killed", func(n node) { n.Kill() }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			old := startProgram(t, released(t, "node"), dir)
			fill(old)
			want := old.holds()
			if len(want) != 16 {
				t.Fatalf("the released node has %d keys", len(want))
			}
			c.end(old)
			now := startNode(t, dir)
			if got := now.holds(); !slices.Equal(got, want) {
				t.Errorf("the directory of the released version has\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
			mustMatch(t, "a request id of before", now.nats("req", "kv.put.once", "x", "-H", "Kv-If-Rev:0", "-H", "Kv-Request-Id:17"), `Watch-Rev: \d+`)
			mustMatch(t, "a write", now.nats("req", "kv.put.app.color", "red"), `Watch-Rev`)
			if code := now.stop(); code != 0 {
				t.Errorf("exit code %d", code)
			}
		})
	}
}

func TestReleasedBackupRestores(t *testing.T) {
	t.Parallel()
	old := startProgram(t, released(t, "node"), t.TempDir())
	fill(old)
	file := filepath.Join(t.TempDir(), "backup")
	run(t, released(t, "node"), "backup", file, "--http", strings.TrimPrefix(httpURL(old), "http://"))
	now := startNode(t, t.TempDir())
	run(t, filepath.Join(bin, "node"), "restore", file, "--http", strings.TrimPrefix(httpURL(now), "http://"))
	values := func(n node) (all []string) { // without revisions, because a restore changes them
		for _, line := range n.holds() {
			all = append(all, revisionOf.ReplaceAllString(line, ""))
		}
		return all
	}
	if got, want := values(now), values(old); !slices.Equal(got, want) {
		t.Errorf("the backup of the released version has\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

var revisionOf = regexp.MustCompile(` revision \d+`)

// TestWatchesOfReleasedNode: this version's client starts many watches on a released node, which receive
// changes and verify even though that node does not support requests for several watches.
func TestWatchesOfReleasedNode(t *testing.T) {
	t.Parallel()
	n := startProgram(t, released(t, "node"), t.TempDir())
	client, err := nats.NewClient(nats.ClientOptions{Conn: natstest.Connect(t, n.url, nats.ClientConn()...), Verify: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	var watches []*nats.Watch
	for i := range 60 {
		key := fmt.Sprintf("app.k%d", i)
		if _, err := client.Put(t.Context(), key, []byte("old")); err != nil {
			t.Fatal(err)
		}
		w, err := client.Watch(t.Context(), key, nats.WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		watches = append(watches, w)
	}
	for i, w := range watches {
		if _, err := client.Put(t.Context(), fmt.Sprintf("app.k%d", i), []byte("new")); err != nil {
			t.Fatal(err)
		}
		for {
			u, err := w.Next(t.Context())
			if err != nil || u.Kind == nats.Stale {
				t.Fatalf("watch %d: %+v, %v", i, u, err)
			}
			if u.Kind == nats.Changed && string(u.Event.Value) == "new" {
				break
			}
		}
	}
	eventually(t, "every watch has verified", func() bool {
		if _, err := client.Put(t.Context(), "other", nil); err != nil { // watches verify only if something was published
			t.Fatal(err)
		}
		return !slices.ContainsFunc(watches, func(w *nats.Watch) bool { return w.Stats().CatchUps < 2 })
	})
}

// TestRollingUpgrade replaces a released cluster's nodes one at a time while a client keeps writing. Features
// that the release lacks work once all nodes are replaced, after which the release can no longer read the log.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	c := newMachines(t)
	startMember, awaitReady := c.start, c.awaitReady
	var nodes []node
	for i := range 3 {
		nodes = append(nodes, startMember(released(t, "node"), i))
	}
	for i := range 3 {
		awaitReady(i)
	}
	all := c.all()
	mustMatch(t, "a key with a time to live", all.nats("req", "kv.put.lease", "x", "-H", "Kv-TTL:1h"), `Watch-Rev`)
	const renewal = `[{"op":"renew","key":"lease","ttl":"1h"}]`
	w := startWriter(t, all)
	w.goesOn(5)
	sub := all.watching("held", released(t, "subscriber"), "-s", all.url, "--state", "--json", "e2e.>", "held")
	for i := range nodes {
		if code := nodes[i].stop(); code != 0 {
			t.Errorf("n%d ends with code %d", i+1, code)
		}
		nodes[i] = startMember(filepath.Join(bin, "node"), i)
		awaitReady(i)
		w.goesOn(5)
		if i == 0 { // a rollback is still possible
			nodes[i].stop()
			nodes[i] = startMember(released(t, "node"), i)
			awaitReady(i)
			nodes[i].stop()
			nodes[i] = startMember(filepath.Join(bin, "node"), i)
			awaitReady(i)
		}
		want := "All 3 members agree"
		if i < len(nodes)-1 && release(t) <= v07 {
			want = "n3 could not be compared: it runs an older version"
		}
		if release(t) > v01 || i == len(nodes)-1 { // a follower cannot query the revision of a 0.1 leader
			eventually(t, "compare prints: "+want, func() bool {
				out, _ := exec.Command(filepath.Join(bin, "watchcast"), "compare", "--http", c.HTTP[i]).CombinedOutput()
				return strings.Contains(string(out), want)
			})
		}
		if i < len(nodes)-1 && release(t) < v03 { // 0.3 added renewals
			mustMatch(t, "a renewal while a released node is left", all.nats("req", "kv.batch", renewal), `runs an older version|give put or delete`)
		}
	}
	eventually(t, "a renewal is carried out when no released node is left", func() bool {
		return strings.Contains(all.nats("req", "kv.batch", renewal), "Watch-Rev")
	})
	switch { // 0.1 cannot rejoin a cluster of 0.2 either
	case release(t) >= v03: // the format is unchanged, so a rollback still works
		nodes[0].stop()
		nodes[0] = startMember(released(t, "node"), 0)
		awaitReady(0)
	case release(t) == v02:
		nodes[0].stop()
		old := startMember(released(t, "node"), 0)
		if code := old.exit(); code == 0 {
			t.Errorf("after that, a released node ends with code %d", code)
		}
		mustMatch(t, "the released node", old.output(), `newer version`)
		nodes[0] = startMember(filepath.Join(bin, "node"), 0)
		awaitReady(0)
	}
	for i := range nodes { // restart all again, now that no old node is left
		nodes[i].stop()
		nodes[i] = startMember(filepath.Join(bin, "node"), i)
		awaitReady(i)
		w.goesOn(5)
	}
	w.end()
	want := w.acknowledged()
	eventually(t, "a released subscriber shows every acknowledged write", func() bool {
		got := shown(sub.output())
		for key, value := range want {
			if got[key] != value {
				return false
			}
		}
		return true
	})
	list, err := all.client().List(t.Context(), "e2e.>") // waits for a leader
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[string]string)
	for e, err := range list.All() {
		if err != nil {
			t.Fatal(err)
		}
		got[e.Key] = string(e.Value)
	}
	for key, value := range want {
		if got[key] != value {
			t.Errorf("%s is %q after the upgrade, but %q was acknowledged", key, got[key], value)
		}
	}
}

func TestReleasedFlagsRemain(t *testing.T) {
	flag := regexp.MustCompile(`--[a-z][a-z-]+`)
	commands := [][]string{
		{"node"}, {"node", "health"}, {"node", "demo"}, {"node", "members"}, {"node", "promote"}, {"node", "demote"},
		{"node", "remove"}, {"node", "leave"}, {"node", "backup"}, {"node", "restore"}, {"subscriber"},
	}
	if release(t) >= v04 {
		commands = append(commands, documentedCommands(t)...)
	}
	for _, args := range commands {
		help := func(program string) []string {
			out, err := exec.Command(program, append(args[1:], "--help")...).CombinedOutput()
			if err != nil {
				t.Fatalf("%s --help: %v\n%s", strings.Join(args, " "), err, out)
			}
			return flag.FindAllString(string(out), -1)
		}
		old, now := help(released(t, args[0])), help(filepath.Join(bin, args[0]))
		if len(old) < 2 {
			t.Fatalf("%s --help of the released version names %v", strings.Join(args, " "), old)
		}
		for _, name := range old {
			if !slices.Contains(now, name) {
				t.Errorf("%s no longer has %s", strings.Join(args, " "), name)
			}
		}
	}
}

// documentedCommands returns the watchcast commands in the release's reference, except completion, which has no flags.
func documentedCommands(t *testing.T) (commands [][]string) {
	reference, err := os.ReadFile(released(t, "source/docs/cli.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, heading := range regexp.MustCompile(`(?m)^## (watchcast) (\w+)$`).FindAllStringSubmatch(string(reference), -1) {
		if heading[2] != "completion" {
			commands = append(commands, heading[1:])
		}
	}
	if len(commands) == 0 {
		t.Fatal("the release's reference lists no commands")
	}
	return commands
}

func TestReleasedHTTPRemains(t *testing.T) {
	t.Parallel()
	old := startProgram(t, released(t, "node"), t.TempDir(), "--detailed-metrics")
	now := startNode(t, t.TempDir(), "--detailed-metrics")
	get := func(n node, path string) []byte {
		client := http.Client{Timeout: waitTimeout}
		resp, err := client.Get(httpURL(n) + path)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("GET %s: %s, %v\n%s", path, resp.Status, err, body)
		}
		return body
	}
	for _, n := range []node{old, now} {
		mustMatch(t, "put", n.nats("req", "kv.put.a", "x"), `Watch-Rev`)
		get(n, "/healthz")
		get(n, "/readyz")
	}
	metric := regexp.MustCompile(`(?m)^# TYPE (\S+ \S+)$`)
	names := func(n node) map[string]bool {
		all := make(map[string]bool)
		for _, m := range metric.FindAllStringSubmatch(string(get(n, "/metrics")), -1) {
			all[m[1]] = true
		}
		return all
	}
	fields := func(n node, path string) map[string]bool {
		var v any
		if err := json.Unmarshal(get(n, path), &v); err != nil {
			t.Fatal(err)
		}
		all := make(map[string]bool)
		collect(all, path, v)
		return all
	}
	for what, each := range map[string][2]map[string]bool{
		"metric":           {names(old), names(now)},
		"field of status":  {fields(old, "/v1/status"), fields(now, "/v1/status")},
		"field of members": {fields(old, "/v1/members"), fields(now, "/v1/members")},
	} {
		if len(each[0]) == 0 {
			t.Fatalf("no %s in the released version", what)
		}
		for _, name := range slices.Sorted(maps.Keys(each[0])) {
			if !each[1][name] {
				t.Errorf("%s %s is missing", what, name)
			}
		}
	}
}

// collect records the path of every field in a JSON value.
func collect(into map[string]bool, path string, v any) {
	switch v := v.(type) {
	case map[string]any:
		for name, field := range v {
			into[path+"."+name] = true
			collect(into, path+"."+name, field)
		}
	case []any:
		for _, element := range v {
			collect(into, path+"[]", element)
		}
	}
}

// run runs a command that must succeed.
func run(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %s: %v\n%s", filepath.Base(name), strings.Join(args, " "), err, out)
	}
}

// TestBeaconPeriodInAMixedCluster: only one node has --beacon-period, and the others are released. A released subscriber and
// this version's watch stay current while that node is the leader, and after a released node has replaced it.
func TestBeaconPeriodInAMixedCluster(t *testing.T) {
	t.Parallel()
	c := newMachines(t)
	const election = "--election-timeout=2s" // so that the node with the flag stays the leader on a busy host
	startReleased := func(i int) node { return c.start(released(t, "node"), i, election) }
	nodes := []node{startReleased(0), startReleased(1), startReleased(2)}
	for i := range nodes {
		c.awaitReady(i)
	}
	nodes[0].stop()
	nodes[0] = c.start(filepath.Join(bin, "node"), 0, election, "--beacon-period", "2s")
	c.awaitReady(0)
	conn := natstest.Connect(t, nodes[1].url, nats.ClientConn()...)
	beacons, err := conn.SubscribeSync("_watch.slow")
	if err != nil {
		t.Fatal(err)
	}
	slowBeacons := func() int {
		n, _, _ := beacons.Pending()
		return n
	}
	for turn := 0; slowBeacons() == 0; turn++ { // the oldest releases cannot transfer leadership on request
		i := 1 + turn%2
		nodes[i].stop()
		nodes[i] = startReleased(i)
		c.awaitReady(i)
		if turn == 40 {
			t.Fatal("the node with the flag never became the leader")
		}
	}

	old := nodes[1].watching("e2e.k", released(t, "subscriber"), "-s", nodes[1].url, "--state", "--json", "e2e.k")
	client := nodes[1].client()
	mirror, err := client.Mirror(t.Context(), "e2e.k")
	if err != nil {
		t.Fatal(err)
	}
	wantCurrent := func(value string) {
		t.Helper()
		revision, err := client.Put(t.Context(), "e2e.k", []byte(value))
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "both consumers have "+value, func() bool {
			return mirror.State().Revision() >= revision && mirror.Stale() == nil && shown(old.output())["e2e.k"] == value
		})
	}
	before := slowBeacons()
	eventually(t, "the mirror has had time to change to slow beacons", func() bool { return slowBeacons() >= before+2 })
	wantCurrent("slow")

	nodes[0].stop()
	ordinary, err := conn.SubscribeSync("_watch.beacon")
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the slow beacons are overdue", func() bool {
		n, _, _ := ordinary.Pending()
		return n >= 10
	})
	wantCurrent("ordinary")
}
