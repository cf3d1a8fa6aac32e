package node

import (
	"fmt"
	"math"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
)

const (
	// baseMemory is set aside for what does not grow with the store, such as the embedded NATS server.
	baseMemory = 32 << 20
	// memoryPerDataByte is the memory that a node needs per byte of its store. The peak is a restore,
	// when the leader holds the old state, the backup and the new state. The fourth share is for the
	// garbage collector.
	memoryPerDataByte = 4
	// memoryPerClient is set aside for the goroutines and buffers of a NATS client without a backlog.
	memoryPerClient = 48 << 10

	quotaAdvice = "delete keys, or raise --max-data-bytes on every node"
)

// RestartKey is the key with which watchcast restart takes turns. A full store still accepts it, with a TTL and
// a short value, because raising the quota takes a restart.
const RestartKey = "watchcast.restart"

// maxRestartValue bounds how far [RestartKey] can exceed the quota.
const maxRestartValue = 1 << 10

// memoryDefaults sets the limits that are unset to fit a process with that much memory.
func (c *Config) memoryDefaults(memory int64) {
	if c.Ring.MaxBytes == 0 {
		c.Ring.MaxBytes = wholeMiB(min(fanout.DefaultMaxBytes, memory/8))
	}
	if c.MaxLogBytes == 0 { // a restart can hold the whole log in memory while it replays it
		c.MaxLogBytes = wholeMiB(min(DefaultMaxLogBytes, memory/4))
	}
	if c.MaxDataBytes == 0 {
		// Even an oversized ring leaves a usable store.
		limit := max(memory-baseMemory-c.Ring.MaxBytes, memory/4) / memoryPerDataByte
		if c.InMemory {
			limit /= 2 // the Raft log and the snapshots are also in memory
		}
		c.MaxDataBytes = wholeMiB(limit)
	}
}

// backlogBudget returns how much of a memory limit the backlogs of all NATS clients may take. They get most of what is
// unused, so that a burst that fits is delivered. The rest is for the writes in flight and the garbage collector.
func (n *Node) backlogBudget(memory int64) int64 {
	clients, _ := n.broker.Clients()
	unused := memory - baseMemory - n.quota.Used() - int64(clients)*memoryPerClient
	return max(unused/5*4, memory/8)
}

// wholeMiB rounds down to a multiple of 1 MiB, and returns at least 1 MiB.
func wholeMiB(bytes int64) int64 { return max(bytes>>20, 1) << 20 }

// availableMemory returns the lowest of Go's memory limit, the cgroup's limit, the physical memory and
// the address space. It changes none of them.
func availableMemory() int64 {
	memory := uint64(min(debug.SetMemoryLimit(-1), math.MaxInt))
	for _, source := range []memlimit.Provider{memlimit.FromCgroup, memlimit.FromSystem} {
		if limit, err := source(); err == nil { // an error means that there is no such limit here
			memory = min(memory, limit)
		}
	}
	return int64(memory)
}

// reserve admits c under the quota. The caller must release the reservation.
func (n *Node) reserve(c fsm.Command) (fsm.Reservation, error) {
	if c.Op == fsm.CommandPut && c.Key == RestartKey && c.TTL != 0 && len(c.Value) <= maxRestartValue {
		return fsm.Reservation{}, nil
	}
	r, err := n.quota.Reserve(c)
	if err != nil {
		n.warnFull()
		return r, fmt.Errorf("%w; %s", err, quotaAdvice)
	}
	return r, nil
}

// warnFull logs that the store is full. The logger limits how often the line appears.
func (n *Node) warnFull() {
	n.log.Warn("the store is full, and writes that grow it are rejected; "+quotaAdvice, "bytes", n.quota.Used(), "limit", n.config.MaxDataBytes)
}
