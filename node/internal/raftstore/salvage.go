package raftstore

import (
	"context"
	"os"
	"path/filepath"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/walfiles"
)

// Salvage rebuilds the last consistent state from a corrupt directory: the newest intact snapshot, and the intact entries
// that follow it without a gap. It also returns the term of the last one. The state is empty if nothing is usable, and
// the only error is the cause of ctx.
func Salvage(ctx context.Context, dir *datadir.Dir) (_ *fsm.Backup, term uint64, err error) {
	machine, index, term := salvageSnapshot(dir)
	for l := range walfiles.IntactEntries(dir.Raft(), index) {
		if ctx.Err() != nil || l.Index != index+1 || l.Term < term || NewerCommand([]any{machine.Apply(l)}) != nil {
			break
		}
		index, term = l.Index, l.Term
	}
	return machine.Backup(), term, context.Cause(ctx)
}

// salvageSnapshot needs no metadata, because a snapshot's name has its position and its state has a checksum.
func salvageSnapshot(dir *datadir.Dir) (_ *fsm.FSM, index, term uint64) {
	names, _ := (&fileSnapshots{Dir: dir.Snapshots()}).names()
	for _, m := range newKnownSnapshots(nil, nil, names).all() {
		state, err := os.Open(filepath.Join(dir.Snapshots(), m.ID, StateFile))
		if err != nil {
			continue
		}
		machine := fsm.New(fsm.Options{})
		err = machine.Restore(state)
		state.Close() // read-only, so an error does not matter
		if err == nil {
			return machine, m.Index, m.Term
		}
	}
	return fsm.New(fsm.Options{}), 0, 0
}
