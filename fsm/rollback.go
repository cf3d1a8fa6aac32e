package fsm

import (
	"log/slog"

	"github.com/hashicorp/raft"
)

// rollback keeps the ring's revisions growing when a restored snapshot is older than the state.
// Otherwise readers of the ring would ignore the events that follow, because their revisions are
// not new to them.
//
// Raft avoids this for backups: a restored one gets an index above all others in the log. But this
// node may have been a leader that restored a backup alone. When it then follows another leader,
// its log continues far below the revisions that its ring has had. Until the log has caught up,
// each batch that changes something is published as a [fanout.Reset] with the next higher revision,
// and watchers read the state again. A restart of the process ends this too.
type rollback struct {
	at     uint64 // last revision in the ring since the rollback; 0 if there is none, or if the log has caught up
	logged bool
}

// resetAfterRestore returns the revision of the Reset for a restored state. shown is the highest
// revision that the ring has had.
func (w *rollback) resetAfterRestore(shown, revision uint64) (reset uint64) {
	*w = rollback{}
	if shown < revision {
		return revision
	}
	w.at = shown + 1
	return w.at
}

// affects reports whether the batch begins at a revision that the ring has had before.
func (w *rollback) affects(logs []*raft.Log) bool {
	if w.at == 0 || len(logs) == 0 {
		return false
	}
	if logs[0].Index > w.at {
		*w = rollback{}
		return false
	}
	return true
}

// nextReset returns the revision of the Reset that is published instead of the batch.
func (w *rollback) nextReset(logs []*raft.Log, log *slog.Logger) (reset uint64) {
	if !w.logged {
		w.logged = true
		log.Warn("an old snapshot was restored, so watches in this process get a reset for each change until the log has caught up; restart the node to stop the resets",
			"revision", logs[0].Index, "shown", w.at)
	}
	w.at = max(w.at+1, logs[len(logs)-1].Index)
	return w.at
}
