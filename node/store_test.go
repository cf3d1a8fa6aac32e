package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/kv/writewindow"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// TestLargestEntries: the largest put and the largest batch survive a restart. One more byte is
// rejected, by the Go API and over NATS, and changes nothing. Only the long run stores the batch.
func TestLargestEntries(t *testing.T) {
	longtest.SkipRace(t, "copies 64 MiB")
	t.Parallel()
	config := single(t)
	config.MaxPayload = 64 << 20
	config.tuning.StoppedClock = true // the time's length in an entry must not change
	n := lead(t, config)
	e, _ := n.currentTerm()
	limit := config.MaxPayload - valueHeadroom
	id := strings.Repeat("i", fsm.MaxRequestIDBytes)
	longKey := strings.Repeat("k", fanout.MaxKeyBytes)
	one := with(fsm.Command{Op: fsm.CommandPut, Key: longKey, Value: make([]byte, limit)},
		[]WriteOption{RequestID(id), IfRevision(1 << 63), TTL(fsm.MaxTTL)})
	one.Stamp = fsm.Stamp{Term: 1 << 63, Time: 1 << 62}
	one.Window = writewindow.Window{Epoch: 1 << 63, Until: 1 << 62, First: 1 << 62}
	buffer := make([]byte, 0, raftstore.MaxCommandBytes+1<<20) // for both commands, so that they are not copied as they grow
	if size := len(one.Append(buffer)); size > raftstore.MaxCommandBytes {
		t.Errorf("the largest put takes %d bytes, want at most %d", size, raftstore.MaxCommandBytes)
	}

	// The values are as large as allowed, and the keys push the batch over 64 MiB.
	ops := make([]nats.Operation, 16)
	c := fsm.Command{Op: fsm.CommandBatch, Stamp: fsm.Stamp{Term: e.term, Time: e.proposer.Time()}}
	for i := range ops {
		ops[i] = nats.Operation{Key: fmt.Sprintf("%02d%s", i, longKey[2:]), Value: make([]byte, limit/len(ops))}
		c.Batch = append(c.Batch, commandOf(ops[i]))
	}
	over := len(c.Append(buffer)) - raftstore.MaxCommandBytes
	if over <= 0 {
		t.Fatalf("the batch needs %d more bytes to exceed the limit", 1-over)
	}
	ops[0].Value = ops[0].Value[over-1:] // one byte above the limit
	var batch []Op
	for _, o := range ops {
		batch = append(batch, OpPut(o.Key, o.Value))
	}
	_, err := n.Batch(wait.Bounded(t), batch)
	errstest.OneLine(t, err, fsm.ErrValueTooLarge, fmt.Sprint(raftstore.MaxCommandBytes+1), fmt.Sprint(raftstore.MaxCommandBytes), "send several")
	ops[0].Value = ops[0].Value[1:] // exactly the limit, without a request id
	var codedWrite *nats.Error
	if _, err := (store{node: n, term: e}).Apply(t.Context(), service.Write{Batch: ops, RequestID: id}); !errors.As(err, &codedWrite) || codedWrite.Code != nats.CodeTooLarge {
		t.Errorf("a client's batch that exceeds the limit with its request ID: %v; want code %d", err, nats.CodeTooLarge)
	}
	if keys := n.Status().Keys; keys != 0 {
		t.Errorf("the rejected batches wrote %d keys; want none", keys)
	}
	if !longtest.On() {
		return
	}
	all, err := store{node: n, term: e}.Apply(t.Context(), service.Write{Batch: ops})
	if err != nil {
		t.Fatalf("the largest batch: %v", err)
	}
	stop(t, n)

	n = lead(t, config)
	for _, o := range ops {
		if e, err := n.Get(wait.Bounded(t), o.Key); err != nil || e.Revision != all || len(e.Value) != len(o.Value) {
			t.Errorf("after a restart %.2s… has %d bytes at revision %d, %v; want %d at %d", o.Key, len(e.Value), e.Revision, err, len(o.Value), all)
		}
	}
	put(t, n, "after", "x")
}
