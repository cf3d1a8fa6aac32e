package history_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func wantKeys(t *testing.T, n *node.Node, want map[string]string) {
	t.Helper()
	if got := clustertest.KeysOf(t, n, ">"); !maps.Equal(got, want) {
		t.Errorf("the keys are %.20q; want %.20q", got, want)
	}
}

func TestUndoReversesEachKindOfChange(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	for _, key := range []string{"changed", "deleted", "leased", "created"} {
		clustertest.Put(t, n, key, "good")
	}
	clustertest.Put(t, n, "changed", "bad")
	must(c.Delete(ctx, "deleted"))(t)
	must(c.Put(ctx, "leased", []byte("good"), nats.TTL(time.Hour)))(t)
	for _, key := range []string{"changed", "deleted", "leased", "created"} {
		if written := must(c.Revert(ctx, must(c.PlanUndo(ctx, key))(t)))(t); written != 1 {
			t.Errorf("%s: %d writes, want 1", key, written)
		}
	}
	wantKeys(t, n, map[string]string{"changed": "good", "deleted": "good", "leased": "good"})
	if e := must(c.Get(ctx, "leased"))(t); e.TTL != 0 {
		t.Errorf("the key still has a TTL of %v", e.TTL)
	}
	if _, err := c.PlanUndo(ctx, "unknown"); !errors.Is(err, nats.ErrNotFound) {
		t.Errorf("PlanUndo of an unknown key = %v, want ErrNotFound", err)
	}
}

func TestRevertOfAPrefixIsConditionalAndAtomic(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	var good uint64
	for _, key := range []string{"app.changed", "app.deleted", "app.same", "other"} {
		good = clustertest.Put(t, n, key, "good")
	}
	for _, key := range []string{"app.changed", "app.created", "other"} {
		clustertest.Put(t, n, key, "bad")
	}
	clustertest.Put(t, n, "app.same", "good")
	must(c.Delete(ctx, "app.deleted"))(t)
	must(c.Put(ctx, "app.held", []byte("up"), nats.TTL(time.Hour)))(t)
	must(c.Put(ctx, "app.released", nil, nats.TTL(time.Hour)))(t)
	must(c.Delete(ctx, "app.released"))(t)

	plan := must(c.PlanRevert(ctx, "app.>", good))(t)
	clustertest.Put(t, n, "app.deleted", "hotfix")
	before := clustertest.KeysOf(t, n, ">")
	if written, err := c.Revert(ctx, plan); written != 0 || !errors.Is(err, nats.ErrConflict) {
		t.Errorf("Revert after a hotfix = %d writes, %v; want none and ErrConflict", written, err)
	}
	wantKeys(t, n, before)
	if written := must(c.Revert(ctx, must(c.PlanRevert(ctx, "app.>", good))(t)))(t); written != 3 {
		t.Errorf("%d writes; want 3", written)
	}
	wantKeys(t, n, map[string]string{"app.changed": "good", "app.deleted": "good", "app.same": "good", "app.held": "up", "other": "bad"})
}

// TestRevertNamesMissingVersions: a revert changes nothing if a version is gone.
func TestRevertNamesMissingVersions(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	var good uint64
	for _, key := range []string{"fine", "hot", "purged"} {
		good = clustertest.Put(t, n, key, "good")
	}
	clustertest.Put(t, n, "fine", "bad")
	for i := range 10 {
		clustertest.Put(t, n, "hot", fmt.Sprint(i))
	}
	must(c.Delete(ctx, "purged", nats.Purge()))(t)
	plan, err := c.PlanRevert(ctx, ">", good)
	missing, ok := errors.AsType[*nats.MissingVersionsError](err)
	if plan != nil || !ok || !errors.Is(err, nats.ErrGone) || !slices.Equal(missing.Keys, []string{"hot"}) {
		t.Errorf("plan = %+v, %v; want ErrGone for the key hot", plan, err)
	}
}

// TestRevertFailsForAKeyThatBecamePermanent: it would keep the value that the revert should remove.
func TestRevertFailsForAKeyThatBecamePermanent(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	clustertest.Put(t, n, "notice", "none")
	must(c.Put(ctx, "notice", []byte("brief"), nats.TTL(time.Hour)))(t)
	good := clustertest.Put(t, n, "host", "good")
	clustertest.Put(t, n, "host", "bad")
	clustertest.Put(t, n, "notice", "bad")
	plan, err := c.PlanRevert(ctx, ">", good)
	if missing, ok := errors.AsType[*nats.MissingVersionsError](err); !ok || !slices.Equal(missing.Keys, []string{"notice"}) {
		t.Errorf("PlanRevert returns %v, want an error about the key notice", err)
	}
	must(c.Revert(ctx, plan))(t)
	wantKeys(t, n, map[string]string{"host": "good", "notice": "bad"})
}

func TestRevertLeavesPurgedKeysAlone(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	var good uint64
	for _, key := range []string{"app.host", "app.leaked", "app.rotated"} {
		good = clustertest.Put(t, n, key, "good")
	}
	clustertest.Put(t, n, "app.host", "bad")
	must(c.Delete(ctx, "app.leaked", nats.Purge()))(t)
	must(c.Delete(ctx, "app.rotated", nats.Purge()))(t)
	clustertest.Put(t, n, "app.rotated", "new")
	plan, purged, err := c.PlanRevertWithPurged(ctx, "app.>", good)
	if err != nil || !slices.Equal(purged, []string{"app.leaked", "app.rotated"}) {
		t.Fatalf("purged %q, %v; want app.leaked and app.rotated", purged, err)
	}
	must(c.Revert(ctx, plan))(t)
	wantKeys(t, n, map[string]string{"app.host": "good", "app.rotated": "new"})
}

func TestUndoReturnsToTheLastDifferentValue(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	clustertest.Put(t, n, "k", "good")
	for range 12 {
		clustertest.Put(t, n, "k", "typo")
	}
	must(c.Revert(ctx, must(c.PlanUndo(ctx, "k"))(t)))(t)
	wantVersions(t, c, "k", "put:good:ann put:typo: put:good:")
}

func TestPurgeAllIncludesDeletedKeys(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	// Eviction and a restore each put revision 0 out of reach.
	if err := n.EnableHistory(ctx, fsm.HistoryLimits{MaxBytes: 3000}); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, n, "junk.evicted", strings.Repeat("x", 3000))
	must(c.Delete(ctx, "junk.evicted"))(t)
	backup, _ := clustertest.BackupOf(t, n)
	clustertest.RestoreInto(t, n, backup)
	for _, key := range []string{"junk.live", "junk.deleted", "app.k"} {
		clustertest.Put(t, n, key, "1")
		clustertest.Put(t, n, key, "2")
	}
	must(c.Delete(ctx, "junk.deleted"))(t)
	if purged := must(c.PurgeAll(ctx, "junk.>"))(t); purged != 2 {
		t.Errorf("%d keys were purged, want 2", purged)
	}
	wantVersions(t, c, "junk.live", "purge::ann")
	wantVersions(t, c, "junk.deleted", "purge::ann")
	wantVersions(t, c, "app.k", "put:2: put:1:")

	if err := n.DisableHistory(ctx); err != nil {
		t.Fatal(err)
	}
	must(c.PurgeAll(ctx, "app.>"))(t)
	wantKeys(t, n, map[string]string{})
}

func TestRevertLargerThanABatch(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	want, good := make(map[string]string), uint64(0)
	for i := range nats.MaxOperations + 10 {
		key, value := fmt.Sprintf("k.%03d", i), fmt.Sprint(i)
		if i < 2 {
			value = strings.Repeat(value, 600_000)
		}
		want[key], good = value, clustertest.Put(t, n, key, value)
	}
	must(c.DeleteAll(ctx, ">"))(t)
	must(c.Revert(ctx, must(c.PlanRevert(ctx, "k.*", good))(t)))(t)
	wantKeys(t, n, want)
}

// The history of these keys ends with a delete, but their last change is a later one that involves
// a TTL.
func TestUndoDoesNotSkipAChangeWithTTL(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clientOf(t, n, "ann")
	for _, key := range []string{"held", "pinned"} {
		clustertest.Put(t, n, key, "long gone")
		must(c.Delete(ctx, key))(t)
		must(c.Put(ctx, key, []byte("up"), nats.TTL(time.Hour)))(t)
	}
	clustertest.Put(t, n, "pinned", "permanent")
	for _, key := range []string{"held", "pinned"} {
		if plan, err := c.PlanUndo(ctx, key); !errors.Is(err, nats.ErrGone) {
			t.Errorf("%s: %+v, %v; want %v", key, plan, err, nats.ErrGone)
		}
	}
}
