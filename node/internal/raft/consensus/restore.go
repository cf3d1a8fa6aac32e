package consensus

import (
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
)

// Restore replaces the state of this node, and then of all others, with a backup of size bytes. The
// backup must have been validated, because Raft panics if the state machine cannot restore it.
//
// If loaded is true despite an error, this node has staged the backup, which may still be
// committed; see [Participant.IsRestoreCommitted].
func (p *Participant) Restore(b *fsm.Backup, revision uint64, size int64) (loaded bool, err error) {
	if p.DataLost() {
		return false, errDataLost
	}
	p.restoring.Lock()
	defer p.restoring.Unlock()
	stored := false
	in := pipeFrom(b, func() {
		stored = true
		p.backup.Store(&storedBackup{b, p.Raft.CurrentTerm(), revision}) // Raft's main loop is waiting for the end of the pipe
	})
	// The restored snapshot's index is one above the larger of revision and Raft's last index.
	err = p.Raft.Restore(&raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Index: revision, Size: size}, in, 0)
	in.Close()
	loaded = stored && p.backup.Swap(nil) == nil
	if err == nil {
		err = p.serveCommitted()
	}
	return loaded, err
}

// backupPipe reads a backup from memory.
type backupPipe struct {
	*io.PipeReader
	writer sync.WaitGroup
}

// pipeFrom returns a reader of b. It calls beforeEOF once all of b has been read.
func pipeFrom(b *fsm.Backup, beforeEOF func()) *backupPipe {
	in, out := io.Pipe()
	p := &backupPipe{PipeReader: in}
	p.writer.Go(func() {
		_, err := b.WriteTo(out)
		if err == nil {
			beforeEOF()
		}
		out.CloseWithError(err)
	})
	return p
}

// Close implements [io.Closer].
func (p *backupPipe) Close() error {
	defer p.writer.Wait()
	return p.PipeReader.Close()
}

// storedBackup is a backup that Raft has just stored as a snapshot. No other state has the same
// term and a higher index.
type storedBackup struct {
	*fsm.Backup
	term, revision uint64
}

// backupSnapshots lets Raft load a restored backup from memory. If the disk cannot read the
// snapshot, the followers get a new one; see [Participant.replaceCorrupt].
//
// WORKAROUND(hashicorp/raft): remove when Raft returns an error if it cannot read back the snapshot
// that it has just stored. Version 1.7.3 panics.
type backupSnapshots struct {
	raft.SnapshotStore
	backup *atomic.Pointer[storedBackup]
}

// Open implements [raft.SnapshotStore].
func (s backupSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if b := s.backup.Load(); b != nil {
		all, _ := s.List() // never fails
		for _, m := range all {
			if m.ID == id && m.Term == b.term && m.Index > b.revision {
				return m, pipeFrom(b.Backup, func() {}), nil
			}
		}
	}
	return s.SnapshotStore.Open(id)
}

// IsRestoreCommitted reports whether a quorum has the snapshot that this node restored at index in
// term, and this node serves it. That is the case if a later entry is committed, under any leader,
// and no other leader's snapshot has replaced this one. A leader without the snapshot could not
// have committed anything on this node, because its entries would not follow the snapshot.
//
// In an idle cluster, the next leader's snapshot ends at the same index, so only the term
// distinguishes the two.
func (p *Participant) IsRestoreCommitted(index, term uint64) bool {
	if _, staged := p.Staged(); staged || p.Raft.CommitIndex() <= index {
		return false
	}
	at, in := lastOf(p.Raft, "last_snapshot") // read last, or that commit could follow another snapshot
	return at == index && in == term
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

// DisconnectPeers permanently closes the connections to the other nodes. A leader then steps down,
// which makes Raft fail the writes that its peers are not storing.
func (p *Participant) DisconnectPeers() { p.Layer.HangUp() }
