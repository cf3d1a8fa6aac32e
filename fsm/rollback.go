package fsm

import (
	"log/slog"

	"github.com/hashicorp/raft"
)

// rollback keeps the ring's revisions increasing after a snapshot older than the state is restored.
// Otherwise the ring's readers would discard the following events as already seen.
//
// That happens if a leader restores a backup and loses its term before replicating it. As a
// follower, its log then resumes far below the revisions that its ring has published. Until the log
// catches up, each batch with a change is published as a [fanout.Reset] at the next higher
// revision, and watchers reread the state. A restart also ends this.
//
// A node avoids that case by staging the backup until it is committed; see [FSM.Stage].
type rollback struct {
	at     uint64 // last revision in the ring since the rollback; 0 if there is none, or if the log has caught up
	logged bool
}

// resetAfterRestore returns the revision of the Reset for a restored state. shown is the highest
// revision that the ring has published.
func (w *rollback) resetAfterRestore(shown, revision uint64) (reset uint64) {
	*w = rollback{}
	if shown < revision {
		return revision
	}
	w.at = shown + 1
	return w.at
}

// affects reports whether the batch starts at a revision that the ring has already published.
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
