package raftstore

import "github.com/hashicorp/raft"

// logCache keeps the newest log entries in memory. A leader rereads each entry for each follower,
// and a follower rereads it to apply it.
//
// The cache uses at most cachedEntries × cachedBytes = 8 MiB. A batch with a larger entry is not
// cached at all.
//
// WORKAROUND(hashicorp/raft): replace it with [raft.LogCache] when that limits its size in bytes.
// Version 1.7.3 limits only the number of entries.
type logCache struct {
	*raft.LogCache
	store raft.LogStore
}

const (
	cachedEntries = 2048
	cachedBytes   = 4 << 10
)

func newLogCache(store raft.LogStore) *logCache {
	cache, _ := raft.NewLogCache(cachedEntries, store) // fails only for a capacity of zero
	return &logCache{cache, store}
}

// StoreLog implements [raft.LogStore].
func (r *logCache) StoreLog(l *raft.Log) error { return r.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore]. Bypassing the cache cannot leave stale entries at the same
// indexes, because the log rejects an existing index and any deletion clears the cache.
func (r *logCache) StoreLogs(logs []*raft.Log) error {
	for _, l := range logs {
		if len(l.Data)+len(l.Extensions) > cachedBytes {
			return r.store.StoreLogs(logs)
		}
	}
	return r.LogCache.StoreLogs(logs)
}
