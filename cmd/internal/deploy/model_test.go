package deploy_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/deploy"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// certainty is what the model knows. A short wait, or a recovery, can leave it in doubt.
type certainty int

const (
	no certainty = iota
	maybe
	yes
)

// member is a host of the model.
type member struct {
	name, prefix string
	*host                  // nil while it is dead
	reports      bool      // its report still exists
	unnamed      certainty // it is dead, and no deploy has said so
}

// model plays a team's pipeline against a node, and predicts each exit code from the four rules.
type model struct {
	pipeline
	random  *rand.Rand
	members []*member

	head    repository
	commits []repository
	ids     int

	left        map[string]string    // by the last deploy
	touched     map[string]bool      // by hand, since then
	allowed     map[string]string    // the values that a note lets the next deploy overwrite
	unconfirmed map[string]certainty // by the prefix of each pattern that the record lists
	retired     map[string]bool      // by prefix
	lastOutput  string               // of a deploy whose revision can still be reverted
	outcomes    map[int]int
}

func TestRandomHistoriesFollowTheRules(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			n := clitest.StartNode(t)
			m := &model{
				pipeline: pipeline{keystest.Open(t, "-s", n.NATSURL()), n}, random: rand.New(rand.NewPCG(seed, 2)),
				members: []*member{{name: "web1", prefix: "app.env."}, {name: "web2", prefix: "app.env."}, {name: "jobs", prefix: "app.base."}},
				head:    repository{"base": {{"a", "1"}, {"b", "1"}}, "env/prod": {{"c", "1"}, {"d", "1"}}},
				touched: make(map[string]bool), allowed: make(map[string]string), unconfirmed: make(map[string]certainty), retired: make(map[string]bool), outcomes: make(map[int]int),
			}
			for _, h := range m.members {
				m.restart(h)
			}
			m.deploy(m.head)
			for range 80 {
				m.step()
			}
			if slices.ContainsFunc([]int{cli.OK, cli.Conflict, cli.Unconfirmed}, func(code int) bool { return m.outcomes[code] == 0 }) {
				t.Errorf("the exit codes were only %v", m.outcomes)
			}
		})
	}
}

// step lets something happen, and then runs the pipeline.
func (m *model) step() {
	m.ids += 2
	next, h := m.head.commit(m.random, m.ids).commit(m.random, m.ids+1), m.members[m.random.IntN(len(m.members))]
	keys := slices.Sorted(maps.Keys(m.stored()))
	key := keys[m.random.IntN(len(keys))]
	switch event := m.random.IntN(20); {
	case event < 2:
		m.byHand("put", key, fmt.Sprint(m.random.IntN(3)))
	case event == 2:
		m.byHand("put", fmt.Sprint("app.base.extra", m.ids), "x")
	case event == 3 && len(keys) > 1:
		m.byHand("delete", key)
	case event < 6 && m.lastOutput != "":
		before := m.stored()
		m.Undo(m.lastOutput)
		for _, key := range differing(before, m.stored()) {
			m.touched[key] = true
		}
	case event < 8:
		next = m.head // a rerun
	case event == 8:
		next = m.commits[m.random.IntN(len(m.commits))]
	case event < 11 && !slices.ContainsFunc(m.members, func(h *member) bool { return h.host == nil }) && m.head["base"] != nil:
		next = m.head.clone()
		next["base"][0].value = "bad"
	case event < 14 && h.host != nil:
		m.kill(h, event == 13)
	case event == 14:
		m.recoverFromBackup()
	default:
		m.restart(h)
	}
	m.lastOutput = ""
	m.deploy(next)
}

func (m *model) byHand(command, key string, value ...string) {
	m.Run(cli.OK, append([]string{command, key}, value...)...)
	m.touched[key] = true
}

// place gives each host its own group of reports, so that none replaces another.
func (h *member) place() string { return "status." + h.name + "." + h.name }

func (h *member) lastReport() string { return h.place() + ".crashed" }

// kill leaves what a crash would: a report that says so, or one that has expired.
func (m *model) kill(h *member, expires bool) {
	h.stop()
	report := fmt.Sprintf(`{"name": %q, "state": "ok", "exited": true, "digests": {"%s>": "0-00000000"}}`, h.name, h.prefix)
	h.host, h.reports, h.unnamed = nil, !expires, yes
	if !expires {
		m.Run(cli.OK, "put", h.lastReport(), report, "--ttl=1h")
		return
	}
	m.Run(cli.OK, "put", h.lastReport(), report, "--ttl=1s")
	wait.Eventually(m.T, "the report expires", func() bool {
		_, err := m.n.Get(m.Context(), h.lastReport())
		return err != nil
	})
}

func (m *model) restart(h *member) {
	if h.host != nil {
		return
	}
	if !h.reports { // a real consumer has the same key again, which leaves no trace of an expiry
		m.put(h.lastReport(), "")
	}
	m.Run(cli.OK, "delete", h.lastReport())
	delete(m.retired, h.prefix)
	h.host, h.reports, h.unnamed = m.startHost(h.place(), h.prefix+">"), true, no
}

// recoverFromBackup moves to a new cluster.
func (m *model) recoverFromBackup() {
	var alive []*member
	for _, h := range m.members {
		if h.host != nil {
			h.stop()
			h.host, h.reports, alive = nil, false, append(alive, h)
		} else if h.reports {
			m.Run(cli.OK, "delete", h.lastReport())
		}
		h.reports, h.unnamed = false, min(h.unnamed, maybe)
	}
	file := m.backUp()
	m.n.Close()
	m.n = nodetest.Start(m.T, func(c *node.Config) { c.FromBackup = file })
	m.Terminal = keystest.Open(m.T, "-s", m.n.NATSURL())
	for _, h := range alive {
		m.restart(h)
	}
}

func (m *model) stored() map[string]string {
	list, err := m.n.List(m.Context(), "app.>")
	if err != nil {
		m.Fatal(err)
	}
	values := make(map[string]string)
	for e := range list.Entries() {
		values[e.Key] = string(e.Value)
	}
	return values
}

// differing returns the keys whose values differ. No value is empty.
func differing(a, b map[string]string) (keys []string) {
	for _, key := range slices.Concat(slices.Collect(maps.Keys(a)), slices.Collect(maps.Keys(b))) {
		if a[key] != b[key] {
			keys = append(keys, key)
		}
	}
	return keys
}

func under(prefix string, values map[string]string) map[string]string {
	values = maps.Clone(values)
	maps.DeleteFunc(values, func(key, _ string) bool { return !strings.HasPrefix(key, prefix) })
	return values
}

func (h *member) hasKeys(all map[string]string) bool {
	applied := make(map[string]string)
	for e := range h.has.Load().All() {
		applied[e.Key] = string(e.Value)
	}
	return maps.Equal(applied, under(h.prefix, all))
}

// forecast is what the rules say about a deploy.
type forecast struct {
	conflicts, empties, isBad, staysUnconfirmed certainty
	waits                                       bool // possibly for all of --wait
}

func (m *model) forecast(stored, tree map[string]string) (f forecast) {
	for _, key := range differing(stored, tree) {
		if allowed, noted := m.allowed[key]; m.left != nil && stored[key] != m.left[key] && (!noted || allowed != stored[key]) {
			f.conflicts = yes
		} else if m.touched[key] { // the history may no longer tell that it was withdrawn
			f.conflicts = max(f.conflicts, maybe)
		}
		if tree[key] == "bad" {
			f.isBad = yes
		}
	}
	for _, h := range m.members {
		was, is := under(h.prefix, stored), under(h.prefix, tree)
		if len(was) > 0 && len(is) == 0 && h.reports {
			f.empties = yes
		} else if len(was) > 0 && len(is) == 0 { // if its keys move
			f.empties = max(f.empties, maybe)
		}
		if h.host != nil {
			continue
		}
		unconfirmed, listed := m.unconfirmed[h.prefix]
		switch {
		case len(is) == 0:
			unconfirmed = no
		case !maps.Equal(was, is) && listed:
			unconfirmed = yes
		case !m.retired[h.prefix]: // a moved entry, or an adopted hotfix, is a change too
			unconfirmed = max(unconfirmed, maybe)
		}
		gone := h.unnamed
		if h.reports && unconfirmed != yes {
			gone = min(gone, maybe)
		}
		if slices.ContainsFunc(m.members, func(other *member) bool { return other.prefix == h.prefix && other.host != nil }) {
			unconfirmed = no
		}
		f.staysUnconfirmed = max(f.staysUnconfirmed, unconfirmed, gone)
		f.waits = f.waits || unconfirmed != no || h.reports && gone != no
	}
	return f
}

// deploy runs the pipeline for a commit. If that gets stuck, it may follow the advice, and rerun it.
func (m *model) deploy(commit repository) {
	dir, tree, stored := commit.write(m.T), commit.keys(), m.stored()
	for _, h := range m.members {
		wait.Eventually(m.T, h.name+" has the changes by hand", func() bool { return h.host == nil || h.hasKeys(stored) })
	}
	f, args := m.forecast(stored, tree), []string{dir, "--prefix=app", "--rollout=status"}
	if f.waits {
		args = append(args, "--wait=200ms")
	}
	command := clitest.Start(m.T, deploy.Deploy, m.n.NATSURL(), args...)
	code := command.Wait()
	output := command.Stdout.String() + command.Stderr.String()
	m.outcomes[code]++
	stop := func(want certainty, codes ...int) (stopped bool) {
		if stopped = slices.Contains(codes, code); stopped && want == no || !stopped && want == yes {
			m.Fatalf("exit code %d contradicts %+v:\n%s", code, f, output)
		}
		return stopped
	}
	isLate := f.waits && (code == cli.Behind || code == cli.NoRollback)
	if stop(f.conflicts, cli.Conflict) || stop(f.empties, cli.Usage) || isLate || stop(f.isBad, cli.Failing) {
		if now := m.stored(); !maps.Equal(now, stored) {
			m.Fatalf("exit code %d, but %v have changed:\n%s", code, differing(now, stored), output)
		}
		if code != cli.Conflict && code != cli.Usage {
			m.notePatterns(stored, tree, maybe)
		}
		if code == cli.Conflict && m.random.IntN(3) > 0 {
			m.Unstick(output)
			for _, key := range differing(stored, tree) {
				m.allowed[key] = stored[key]
				delete(m.touched, key)
			}
			m.deploy(commit)
		}
		return
	}
	if !stop(f.staysUnconfirmed, cli.Unconfirmed) && code != cli.OK || !maps.Equal(m.stored(), tree) {
		m.Fatalf("exit code %d, and %v differ from the tree:\n%s", code, differing(m.stored(), tree), output)
	}
	m.head, m.commits, m.left = commit, append(m.commits, commit), tree
	clear(m.touched)
	clear(m.allowed)
	if strings.Contains(output, "to undo this") && len(stored) > 0 {
		m.lastOutput = output
	}
	m.notePatterns(stored, tree, yes)
	for _, h := range m.members {
		if code == cli.OK && h.host != nil && !h.hasKeys(tree) {
			m.Fatalf("exit code 0, but %s lacks the tree:\n%s", h.name, output)
		}
		if !h.reports || strings.Contains(output, h.name) {
			h.unnamed = no
		}
	}
	if strings.Contains(output, "--retire") && m.random.IntN(3) == 0 {
		m.Unstick(output)
		for _, h := range m.members {
			if strings.Contains(output, "--retire '"+h.prefix) {
				delete(m.unconfirmed, h.prefix)
				m.retired[h.prefix] = true
			}
		}
		m.deploy(commit)
	}
}

// notePatterns updates what the record says after a write. stays is yes unless that was rolled back.
func (m *model) notePatterns(stored, tree map[string]string, stays certainty) {
	for _, h := range m.members {
		if _, listed := m.unconfirmed[h.prefix]; !listed && h.host == nil {
			continue
		}
		isRead := slices.ContainsFunc(m.members, func(other *member) bool { return other.prefix == h.prefix && other.host != nil })
		switch is := under(h.prefix, tree); {
		case len(is) == 0:
			delete(m.unconfirmed, h.prefix)
		case isRead:
			m.unconfirmed[h.prefix] = no
		case !maps.Equal(under(h.prefix, stored), is):
			m.unconfirmed[h.prefix] = max(m.unconfirmed[h.prefix], stays)
		}
	}
}
