package keys_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// clientOfOne returns a client of a new node, and a context for its requests.
func clientOfOne(t *testing.T) (context.Context, *nats.Client) {
	t.Helper()
	return wait.Bounded(t), clustertest.NewClient(t, clustertest.StartReady(t, clustertest.Single(t)).NATSURL())
}

// inTurn yields operations without an error.
func inTurn(operations []nats.Operation) iter.Seq2[nats.Operation, error] {
	return func(yield func(nats.Operation, error) bool) {
		for _, o := range operations {
			if !yield(o, nil) {
				return
			}
		}
	}
}

// valuesOf returns the values of all keys that match pattern.
func valuesOf(ctx context.Context, t *testing.T, c *nats.Client, pattern string) map[string]string {
	t.Helper()
	list, err := c.List(ctx, pattern)
	if err != nil {
		t.Fatal(err)
	}
	defer list.Close()
	found := make(map[string]string)
	for e, err := range list.All() {
		if err != nil {
			t.Fatal(err)
		}
		found[e.Key] = string(e.Value)
	}
	return found
}

// TestImport: Import applies operations of any number and size, in order.
func TestImport(t *testing.T) {
	t.Parallel()
	ctx, c := clientOfOne(t)
	var operations []nats.Operation
	for i := range 300 {
		operations = append(operations, nats.Operation{Key: fmt.Sprintf("a.%d", i), Value: []byte{0xff, byte(i)}})
	}
	long := bytes.Repeat([]byte{0xff}, 1000<<10) // would not fit a batch, in which it is base64
	operations = append(operations,
		nats.Operation{Key: "a.299", Value: []byte("later")}, nats.Operation{Key: "a.0", Value: []byte("later")}, nats.Operation{Key: "a.1", Delete: true}, nats.Operation{Key: "none", Delete: true},
		nats.Operation{Key: "long", Value: long}, nats.Operation{Key: "long2", Value: long}, nats.Operation{Key: "a.2", Value: []byte("x"), TTL: time.Hour})
	var steps []int
	written, err := c.Import(ctx, inTurn(operations), func(n int) { steps = append(steps, n) })
	if err != nil || written != len(operations) || !slices.IsSorted(steps) || len(steps) < 4 || steps[len(steps)-1] != written {
		t.Fatalf("%d of %d operations, %v; progress %v", written, len(operations), err, steps)
	}
	found := valuesOf(ctx, t, c, ">")
	if len(found) != 301 || found["a.0"] != "later" || found["a.299"] != "later" || found["a.298"] != "\xff\x2a" || found["long2"] != string(long) {
		t.Errorf("found %d keys and a.0 = %q; want 301 keys with their last values", len(found), found["a.0"])
	}
	if e, err := c.Get(ctx, "a.2"); err != nil || e.TTL <= 59*time.Minute {
		t.Errorf("a.2 has a TTL of %v, %v; want about an hour", e.TTL, err)
	}
}

// TestImportStops: a failed import reports how many operations took effect, and those are the first
// ones.
func TestImportStops(t *testing.T) {
	t.Parallel()
	ctx, c := clientOfOne(t)
	present, err := c.Put(ctx, "taken", nil)
	if err != nil {
		t.Fatal(err)
	}
	none := uint64(0)
	var operations []nats.Operation
	for i := range nats.MaxLargeOperations + 1 {
		operations = append(operations, nats.Operation{Key: fmt.Sprintf("a.%03d", i)})
	}
	operations[200] = nats.Operation{Key: "taken", IfRevision: &none}
	if written, err := c.Import(ctx, inTurn(operations[:400]), nil); written != 0 || !errors.Is(err, nats.ErrConflict) {
		t.Errorf("an import that fits in one revision = %d, %v; want 0 and a conflict", written, err)
	}
	written, err := c.Import(ctx, inTurn(operations), nil)
	conflict := (*nats.ConflictError)(nil)
	if written != 200 || !errors.As(err, &conflict) || conflict.Revision != present {
		t.Errorf("%d operations, %v; want 200 and a conflict with revision %d", written, err, present)
	}
	if found := valuesOf(ctx, t, c, "a.>"); len(found) != 200 {
		t.Errorf("%d keys were written, want 200", len(found))
	}
	broken := errors.New("broken file")
	written, err = c.Import(ctx, func(yield func(nats.Operation, error) bool) {
		_ = yield(nats.Operation{Key: "b"}, nil) && yield(nats.Operation{}, broken)
	}, nil)
	if found := valuesOf(ctx, t, c, "b"); written != 0 || !errors.Is(err, broken) || len(found) != 0 {
		t.Errorf("import of a broken file = %d, %v, and wrote %v; want its error and no writes", written, err, found)
	}
}

// TestBulkWritesTakeOneRevision: Import, Revert and DeleteAll do so if the change fits, even if a key
// to delete does not exist.
func TestBulkWritesTakeOneRevision(t *testing.T) {
	t.Parallel()
	ctx, c := clientOfOne(t)
	operations := []nats.Operation{{Key: "a.absent", Delete: true}}
	for i := range 300 {
		operations = append(operations, nats.Operation{Key: fmt.Sprintf("a.%d", i)})
	}
	wantOneRevision := func(what string, written int, err error) (revision uint64) {
		t.Helper()
		changes, readErr := c.Since(ctx, "a.>", 0)
		if err != nil || readErr != nil || written < 300 {
			t.Fatalf("%s = %d, %v, %v; want all keys written", what, written, err, readErr)
		}
		revisions := make(map[uint64]int)
		for change, err := range changes.All() {
			if err != nil {
				t.Fatal(err)
			}
			revision = change.Revision
			revisions[revision]++
		}
		if revisions[revision] != 300 {
			t.Errorf("the changes of %s by revision are %v, want all in one", what, revisions)
		}
		return revision
	}
	written, err := c.Import(ctx, inTurn(operations), nil)
	imported := wantOneRevision("Import", written, err)
	written, err = c.DeleteAll(ctx, "a.>")
	wantOneRevision("DeleteAll", written, err)
	plan, err := c.PlanRevert(ctx, "a.>", imported)
	if err == nil {
		written, err = c.Revert(ctx, plan)
	}
	wantOneRevision("Revert", written, err)
}

// TestImportIsWholeDespiteMissingKeys: deleting or purging one splits nothing, and renewing one
// changes nothing. A put that is left alone keeps its type.
func TestImportIsWholeDespiteMissingKeys(t *testing.T) {
	t.Parallel()
	ctx, c := clientOfOne(t)
	put, gone := nats.Operation{Key: "a", Value: []byte("1")}, nats.Operation{Key: "gone", Delete: true}
	put.Type = nats.TypeString
	renewal := nats.Operation{Kind: nats.OpRenew, Key: "expired", TTL: time.Hour}
	for _, operations := range [][]nats.Operation{{put, renewal}, {put, gone, renewal}} {
		if written, err := c.Import(ctx, inTurn(operations), nil); written != 0 || !errors.Is(err, nats.ErrNotFound) || strings.Contains(err.Error(), "InParts") {
			t.Errorf("Import with a failing renewal = %d, %v; want 0 and ErrNotFound, without advice to write in parts", written, err)
		}
	}
	if _, err := c.Import(ctx, inTurn([]nats.Operation{put, gone}), nil); err != nil {
		t.Fatal(err)
	}
	if e, err := c.Get(ctx, "a"); err != nil || e.Type != nats.TypeString {
		t.Errorf("Get = %+v, %v; want the type string", e, err)
	}
	gone.Purge = true
	if written, err := c.Import(ctx, inTurn([]nats.Operation{{Key: "b"}, gone, {Key: "c"}}), nil); written != 3 || err != nil {
		t.Fatalf("Import with a purge = %d, %v; want 3", written, err)
	}
	first, _ := c.Get(ctx, "b")
	if last, err := c.Get(ctx, "c"); err != nil || last.Revision != first.Revision {
		t.Errorf("the keys have the revisions %d and %d, %v; want one", first.Revision, last.Revision, err)
	}
}

// TestDeleteAll: DeleteAll deletes the keys that match, and no others.
func TestDeleteAll(t *testing.T) {
	t.Parallel()
	ctx, c := clientOfOne(t)
	operations := []nats.Operation{{Key: "b.a"}, {Key: "a"}}
	for i := range 300 {
		operations = append(operations, nats.Operation{Key: fmt.Sprintf("a.%d", i)})
	}
	if _, err := c.Import(ctx, inTurn(operations), nil); err != nil {
		t.Fatal(err)
	}
	for _, want := range []int{300, 0} {
		if deleted, err := c.DeleteAll(ctx, "a.>"); err != nil || deleted != want {
			t.Errorf("%d keys deleted, %v; want %d", deleted, err, want)
		}
	}
	if left := valuesOf(ctx, t, c, ">"); len(left) != 2 {
		t.Errorf("remaining keys = %v, want 2", left)
	}
}

// TestUpdate: concurrent updates from several clients lose no change.
func TestUpdate(t *testing.T) {
	t.Parallel()
	ctx, c := clientOfOne(t)
	increment := func(old []byte) ([]byte, error) {
		n := 0
		if old != nil {
			var err error
			if n, err = strconv.Atoi(string(old)); err != nil {
				return nil, err
			}
		}
		return strconv.AppendInt(nil, int64(n+1), 10), nil
	}
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			for range 10 {
				if _, err := c.Update(ctx, "n", increment); err != nil {
					t.Error(err)
				}
			}
		})
	}
	clients.Wait()
	if e, err := c.Get(ctx, "n"); err != nil || string(e.Value) != "80" {
		t.Errorf("after 80 increments the value is %q, %v", e.Value, err)
	}
}

// TestUpdateResults: nil stands for a missing key, an equal value writes nothing, an error aborts
// the update, and a TTL is preserved.
func TestUpdateResults(t *testing.T) {
	t.Parallel()
	ctx, c := clientOfOne(t)
	update := func(want, value []byte, fail error) (uint64, error) {
		return c.Update(ctx, "k", func(old []byte) ([]byte, error) {
			if !bytes.Equal(old, want) || (old == nil) != (want == nil) {
				t.Errorf("old value is %#v, want %#v", old, want)
			}
			return value, fail
		})
	}
	if revision, err := update(nil, nil, nil); revision != 0 || err != nil {
		t.Errorf("deleting a missing key = %d, %v; want revision 0", revision, err)
	}
	first, err := c.Put(ctx, "k", nil, nats.TTL(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	if revision, err := update([]byte{}, []byte{}, nil); revision != first || err != nil {
		t.Errorf("an equal value: %d, %v; want %d", revision, err, first)
	}
	if revision, err := update([]byte{}, []byte("v"), nil); revision <= first || err != nil {
		t.Errorf("update to another value = %d, %v; want a new revision", revision, err)
	}
	if e, err := c.Get(ctx, "k"); err != nil || string(e.Value) != "v" || e.TTL < 59*time.Minute {
		t.Errorf("get = %+v, %v; want v with its TTL", e, err)
	}
	failed := errors.New("failed")
	if _, err := update([]byte("v"), nil, failed); err != failed {
		t.Errorf("error = %v, want the function's error", err)
	}
	if _, err := update([]byte("v"), nil, nil); err != nil {
		t.Errorf("delete: %v", err)
	}
	if _, err := c.Get(ctx, "k"); !errors.Is(err, nats.ErrNotFound) {
		t.Errorf("get after the delete = %v, want ErrNotFound", err)
	}
}
