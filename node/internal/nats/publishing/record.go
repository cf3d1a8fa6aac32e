package publishing

import (
	"context"
	"log/slog"
	"time"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

const recordPeriod = time.Second // how often a changed record is written

// Record persists the position up to which events have reached all nodes. After a crash, the next
// leader republishes the events after it.
type Record struct {
	datadir.Published
	path string // empty for an in-memory node
	log  *slog.Logger
}

func (r *Record) load() {
	if r.path == "" {
		return
	}
	if err := r.Load(r.path); err != nil {
		r.log.Warn("cannot read the record of published events; watchers will be notified to resync", "error", err)
	}
}

// Sync writes the record if it has changed, and syncs it to the disk.
func (r *Record) Sync() error {
	if r.path == "" {
		return nil
	}
	return r.Save(r.path, true)
}

// Write writes the record if it has changed, without syncing. After a host crash, the file may hold
// an older position.
func (r *Record) Write() {
	if r.path == "" {
		return
	}
	if err := r.Save(r.path, false); err != nil {
		r.log.Warn("cannot write the record of published events; after a crash, more events than necessary will be republished", "error", err)
	}
}

// Run writes the record once per recordPeriod until ctx ends.
func (r *Record) Run(ctx context.Context) {
	for lifecycle.Tick(ctx, recordPeriod) {
		r.Write()
	}
}
