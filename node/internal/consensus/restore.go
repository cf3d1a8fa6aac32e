package consensus

import (
	"io"
	"strconv"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
)

// Restore makes Raft replace the state of this node, and then of all others, with a backup of size
// bytes. The backup must have been checked, because Raft panics if the state machine cannot restore
// it.
func (p *Participant) Restore(b *fsm.Backup, revision uint64, size int64) error {
	p.restoring.Lock()
	defer p.restoring.Unlock()
	in, out := io.Pipe()
	var wg sync.WaitGroup
	wg.Go(func() {
		_, err := b.WriteTo(out)
		out.CloseWithError(err)
	})
	// The restored snapshot gets the next index after revision and after the end of Raft's log.
	err := p.Raft.Restore(&raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Index: revision, Size: size}, in, 0)
	in.Close() // ends WriteTo if Raft has not read the whole backup
	wg.Wait()
	return err
}

// MajorityHolds reports whether a majority has the snapshot that this node has restored at index.
// Then an entry after it is committed, whichever node leads, and the snapshot of another leader has
// not replaced it. A leader without the snapshot could not have committed anything on this node,
// because its entries do not follow the snapshot.
func (p *Participant) MajorityHolds(index uint64) bool {
	at := p.Raft.Stats()["last_snapshot_index"]
	return at == strconv.FormatUint(index, 10) && p.Raft.CommitIndex() > index
}

// IsRestoring reports whether Raft is restoring a backup.
func (p *Participant) IsRestoring() bool {
	if p.restoring.TryLock() {
		p.restoring.Unlock()
		return false
	}
	return true
}

// HasOthers reports whether the cluster may have other nodes.
func (p *Participant) HasOthers() bool { return p.Layer != nil }

// DisconnectPeers closes the connections with the other nodes for good. A leader then loses leadership,
// and Raft answers the writes that the other nodes do not store.
func (p *Participant) DisconnectPeers() { p.Layer.HangUp() }
