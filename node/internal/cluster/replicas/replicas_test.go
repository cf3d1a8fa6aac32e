package replicas

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
)

// newReplica returns a replica that has applied commands, starting at revision 2.
func newReplica(t *testing.T, commands ...fsm.Command) Replica {
	t.Helper()
	ring, err := fanout.NewRing(fanout.RingOptions{Slots: 64})
	if err != nil {
		t.Fatal(err)
	}
	machine := fsm.New(fsm.Options{Ring: ring})
	r := Replica{machine, ring, machine.Revision, service.NewPace()}
	apply(t, r, fsm.Command{Op: fsm.CommandInit, Cluster: fsm.Cluster{ID: "c", MaxValueBytes: 1 << 20}})
	for _, c := range commands {
		apply(t, r, c)
	}
	return r
}

func apply(t *testing.T, r Replica, c fsm.Command) {
	t.Helper()
	entry := &raft.Log{Index: r.Machine.Revision() + 1, Term: 1, Data: c.Append(nil)}
	if err := r.Machine.Apply(entry).(fsm.Result).Err; err != nil {
		t.Fatal(err)
	}
}

func put(key, value string) fsm.Command {
	return fsm.Command{Op: fsm.CommandPut, Key: key, Value: []byte(value)}
}

func current(t *testing.T, r Replica) Digest {
	t.Helper()
	d, err := r.digest(t.Context(), r.Machine.Revision())
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestDigestCoversKeysValuesAndRevisions(t *testing.T) {
	large := strings.Repeat("x", 2*turnBytes)
	seen := map[string]string{}
	for name, commands := range map[string][]fsm.Command{
		"no keys":            nil,
		"one key":            {put("a", "bc")},
		"another key":        {put("b", "bc")},
		"another value":      {put("a", "bd")},
		"another revision":   {put("a", "bc"), put("a", "bc")},
		"another boundary":   {put("ab", "c")},
		"an odd key":         {put(".\xff .", "")},
		"one turn":           {put("a", large)},
		"more than one turn": {put("a", large), put("b", "")},
	} {
		hash := current(t, newReplica(t, commands...)).Hash
		if other, ok := seen[hash]; ok {
			t.Errorf("%q and %q have the same hash", name, other)
		}
		seen[hash] = name
	}
	if seen["33a4b3fc4075f43699712e9daf1d77b322f838358c1a7a3abc859ff88e1d1e98"] != "one key" {
		t.Error("the hash has changed, so members of different releases would disagree")
	}
}

func TestDigestUndoesLaterChanges(t *testing.T) {
	r := newReplica(t)
	then := map[uint64]Digest{1: current(t, r)}
	for _, c := range []fsm.Command{
		put("a", "1"), put("a", "2"), put("empty", ""), put("empty", "full"),
		{Op: fsm.CommandDelete, Key: "a"}, put("a", "3"),
		{Op: fsm.CommandPut, Key: "lease", TTL: time.Second, Stamp: fsm.Stamp{Term: 1, Time: 1}},
		{Op: fsm.CommandBatch, Batch: []fsm.Command{put("b", "1"), {Op: fsm.CommandDelete, Key: "empty"}}},
		{Op: fsm.CommandExpire, Stamp: fsm.Stamp{Term: 1, Time: time.Minute}},
		{Op: fsm.CommandExpire, Stamp: fsm.Stamp{Term: 1, Time: time.Hour}}, // changes nothing
	} {
		apply(t, r, c)
		then[r.Machine.Revision()] = current(t, r)
		for revision, want := range then {
			if got, err := r.digest(t.Context(), revision); got != want {
				t.Errorf("at %d, the digest of %d is %v, %v; want %v", r.Machine.Revision(), revision, got, err, want)
			}
		}
	}
}

func TestNoDigestOfAnUnknownState(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*testing.T, *Replica)
		want    string
	}{
		"not committed": {func(_ *testing.T, r *Replica) { r.Committed = func() uint64 { return 1 } }, "only at revision 1"},
		"evicted events": {func(t *testing.T, r *Replica) {
			for range 100 {
				apply(t, *r, put("a", "2"))
			}
		}, "overtook"},
		"an event that is not in the ring yet": {func(t *testing.T, r *Replica) {
			apply(t, *r, put("a", "2"))
			r.Ring = newReplica(t, put("a", "1")).Ring
		}, "overtook"},
		"a snapshot": {func(t *testing.T, r *Replica) {
			var snapshot strings.Builder
			_, err := newReplica(t, put("a", "1"), put("a", "2")).Machine.Backup().WriteTo(&snapshot)
			if err := errors.Join(err, r.Machine.Restore(io.NopCloser(strings.NewReader(snapshot.String())))); err != nil {
				t.Fatal(err)
			}
		}, "overtook"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newReplica(t, put("a", "1"))
			c.prepare(t, &r)
			if got, err := r.digest(t.Context(), 2); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: got %v, %v; want an error with %q", name, got, err, c.want)
			}
		})
	}
}

func TestDigestIsABulkRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplica(t, put("a", "1"))
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			for ctx.Err() == nil {
				r.Pace.Take(ctx)
			}
		}()
		synctest.Wait()
		time.AfterFunc(time.Minute, cancel)
		if got, err := r.digest(ctx, 2); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, %v while other readers held every turn", got, err)
		}
	})
}

func TestOnlyAMajorityDecides(t *testing.T) {
	for hashes, want := range map[string]string{
		"a":       "same",
		"a,b":     "disputed disputed",
		"b,a,a":   "differs same same",
		"a,b,c":   "disputed disputed disputed",
		"a,b,":    "disputed disputed unknown",
		"a,a,":    "same same unknown",
		"a,,":     "unknown unknown unknown",
		"a,a,b,b": "disputed disputed disputed disputed",
	} {
		var members []Member
		for hash := range strings.SplitSeq(hashes, ",") {
			members = append(members, Member{Digest: Digest{Hash: hash}})
		}
		judge(members)
		var got []string
		for _, m := range members {
			got = append(got, m.Result)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, want %s", hashes, got, want)
		}
	}
}
