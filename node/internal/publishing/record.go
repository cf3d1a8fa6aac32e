package publishing

import (
	"context"
	"log/slog"
	"time"

	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

const recordPeriod = time.Second // between two writes of a changed record

// Record is the position up to which events have reached all nodes, kept in a file. After a crash the
// next leader publishes the events after it again.
type Record struct {
	datadir.Published
	path string // empty for a node in memory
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

// Write writes the record if it has changed, without a sync. After a crash of the machine the file may
// have an older position.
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
