package consensus

import (
	"io"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// errDataLost rejects a write that this node could store only in files that a restart would not
// find.
var errDataLost = kverr.New("node: this node accepts no writes, because its data directory was deleted, moved or replaced; see watchcast status", errs.ErrStorage)

// SetDataLost tells Raft whether the data directory is gone. In the meantime the node acknowledges
// no write, as the leader or as a follower. It keeps running, because its memory may hold the only
// copy of the data, and takes no snapshot, because a failure to delete the replaced log would stop
// it. It still votes in elections, and can be removed.
//
// Nobody removes a running node's directory on purpose, except to move it. Moving it back ends this
// state.
func (p *Participant) SetDataLost(lost bool) { p.dataLost.Store(lost) }

// DataLost returns what was last passed to [Participant.SetDataLost].
func (p *Participant) DataLost() bool { return p.dataLost.Load() }

// rejectWrites responds with errDataLost to a request that carries commands or a snapshot, and
// reports whether it did. An ordinary rejection would make the leader back up in its log.
func (f *rpcFilter) rejectWrites(rpc raft.RPC) bool {
	switch request := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		if slices.ContainsFunc(request.Entries, func(l *raft.Log) bool { return l.Type == raft.LogCommand }) {
			rpc.Respond(new(raft.AppendEntriesResponse), errDataLost)
			return true
		}
	case *raft.InstallSnapshotRequest:
		f.wg.Go(func() {
			_, _ = io.Copy(io.Discard, rpc.Reader) // the next request uses the same connection
			rpc.Respond(new(raft.InstallSnapshotResponse), errDataLost)
		})
		return true
	}
	return false
}
