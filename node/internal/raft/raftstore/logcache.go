package raftstore

import (
	"sync"

	"github.com/hashicorp/raft"
)

// logCache keeps the newest log entries in memory. A leader rereads each entry for each follower,
// and a follower rereads it to apply it.
//
// WORKAROUND(hashicorp/raft): replace it with [raft.LogCache] when that limits its size in bytes.
// Version 1.7.3 limits only the number of entries.
type logCache struct {
	raft.LogStore

	mu      sync.RWMutex
	entries []*raft.Log // with consecutive indexes
	bytes   int         // of their content
}

const (
	cachedEntries = 2048
	cachedBytes   = 8 << 20
)

// GetLog implements [raft.LogStore].
func (c *logCache) GetLog(index uint64, l *raft.Log) error {
	if cached := c.find(index); cached != nil {
		*l = *cached
		return nil
	}
	return c.LogStore.GetLog(index, l)
}

func (c *logCache) find(index uint64) *raft.Log {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if len(c.entries) == 0 || index < c.entries[0].Index || index-c.entries[0].Index >= uint64(len(c.entries)) {
		return nil
	}
	return c.entries[index-c.entries[0].Index]
}

// StoreLog implements [raft.LogStore].
func (c *logCache) StoreLog(l *raft.Log) error { return c.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore].
func (c *logCache) StoreLogs(logs []*raft.Log) error {
	if err := c.LogStore.StoreLogs(logs); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range logs {
		if n := len(c.entries); n > 0 && l.Index != c.entries[n-1].Index+1 {
			c.entries, c.bytes = nil, 0
		}
		c.entries = append(c.entries, l)
		c.bytes += contentSize(l)
	}
	for len(c.entries) > cachedEntries || c.bytes > cachedBytes {
		c.bytes -= contentSize(c.entries[0])
		c.entries[0], c.entries = nil, c.entries[1:]
	}
	return nil
}

// DeleteRange implements [raft.LogStore].
func (c *logCache) DeleteRange(from, to uint64) error {
	c.clear()
	return c.LogStore.DeleteRange(from, to)
}

func (c *logCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries, c.bytes = nil, 0
}
