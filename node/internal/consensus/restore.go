package consensus

import (
	"io"
	"strconv"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
)

// Restore replaces the state of this node, and then of all others, with a backup of size bytes. The backup must have
// been validated, because Raft panics if the state machine cannot restore it.
func (p *Participant) Restore(b *fsm.Backup, revision uint64, size int64) error {
	p.restoring.Lock()
	defer p.restoring.Unlock()
	in, out := io.Pipe()
	var wg sync.WaitGroup
	wg.Go(func() {
		_, err := b.WriteTo(out)
		out.CloseWithError(err)
	})
	// The restored snapshot's index is one above the larger of revision and Raft's last index.
	err := p.Raft.Restore(&raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Index: revision, Size: size}, in, 0)
	in.Close() // unblocks WriteTo if Raft has not read the whole backup
	wg.Wait()
	return err
}

// MajorityHolds reports whether a quorum has the snapshot that this node restored at index. That is the case if a later
// entry is committed, under any leader, and no other leader's snapshot has replaced this one. A leader without the
// snapshot could not have committed anything on this node, because its entries would not follow the snapshot.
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

// DisconnectPeers permanently closes the connections to the other nodes. A leader then steps down, which makes Raft
// fail the writes that its peers are not storing.
func (p *Participant) DisconnectPeers() { p.Layer.HangUp() }
