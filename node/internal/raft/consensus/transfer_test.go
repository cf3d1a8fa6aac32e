package consensus

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestSuccessorHasTheWholeLog: any other node would depose the leader, and then lose the election.
func TestSuccessorHasTheWholeLog(t *testing.T) {
	lag := func(m *member) {
		m.script(storeNothing, "n2")
		must(m.t, <-m.put())
	}
	for name, c := range map[string]struct {
		prepare func(*member)
		to      string
		want    raft.ServerID
	}{
		"any voter":             {func(*member) {}, "", "n2"},
		"a chosen voter":        {func(*member) {}, "n3", "n3"},
		"a non-voter":           {func(*member) {}, "n0", ""},
		"one voter lags":        {lag, "", "n3"},
		"the chosen voter lags": {lag, "n2", ""},
		"one voter is down": {func(m *member) {
			m.script(failRPC, "n2")
			time.Sleep(2 * memberTimeout)
		}, "", "n3"},
		"all voters are unfit": {func(m *member) {
			m.options.Unfit = func(id string) string { return map[string]string{"n2": "no route", "n3": "no route"}[id] }
		}, "", "n2"},
		"the last entry is uncommitted": {func(m *member) {
			must(m.t, m.Raft.AddVoter("n0", "n0", 0, 0).Error())
			m.script(storeNothing, "n0", "n3")
			m.Raft.Barrier(0)
			synctest.Wait()
		}, "", ""},
		"the leader has resigned": {func(m *member) { m.Resign(m.CurrentTerm()) }, "", ""},
	} {
		withMember(t, func(t *testing.T, m *member) {
			term := m.lead()
			c.prepare(m)
			ctx, cancel := context.WithCancel(t.Context())
			cancel() // so that successor looks only once
			if next, err := m.successor(ctx, c.to, term, m.LastIndex()); next.ID != c.want {
				t.Errorf("%s: the successor is %q, %v; want %q", name, next.ID, err, c.want)
			}
		})
	}
}

// TestTransferRejectsWrites: a further entry would make the successor's log too short to win.
func TestTransferRejectsWrites(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		term := m.lead()
		result := inBackground(func() error { return m.TransferLeadership(t.Context(), "n3") })
		if n := len(sentTo[*raft.TimeoutNowRequest](m, "n3")); n != 1 {
			t.Errorf("the successor was asked to stand %d times, want once", n)
		}
		if err := <-m.put(); !errors.Is(err, errs.ErrNotLeader) {
			t.Errorf("a write during the transfer returned %v, want ErrNotLeader", err)
		}
		m.votesFor("n3", term+1, entryID{m.LastIndex(), term})
		must(t, <-result)
	})
}
