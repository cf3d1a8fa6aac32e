// Package fsm is the replicated key-value state machine. It defines the commands in the Raft log,
// the store that they change, and the snapshots of the store. Each change becomes an event in a
// [fanout.Ring], from which package fanout delivers it in-process, and internal/server/publisher over NATS.
//
// Applications need only [Wrap], and the types and errors that the methods of package node take and
// return. The rest is exported for the node, and may change in any release.
//
// # Goroutines
//
// Raft calls Apply, ApplyBatch, Snapshot and Restore from one goroutine, and Persist from another
// while commands are applied. Any goroutine may call [FSM.Get], [FSM.Revision], [FSM.Len],
// [FSM.Cluster], [FSM.Time], [FSM.NextExpiry], [FSM.List], [FSM.Since], [FSM.State], [FSM.Backup]
// and [FSM.Await] at any time. They see the state between two batches, never within a batch.
// Applying a batch waits for readers that are looking something up, but never for watchers.
//
// # Order
//
// The revision of a change is the Raft log index of its command. ApplyBatch updates the store,
// releases it to readers, and only then publishes the batch's events. Once a watcher has received
// an event, [FSM.Get] returns that change or a later one, and [FSM.Revision] is at least the
// event's revision. The ring holds one event per change, in log order. A command that fails or
// changes nothing produces no event.
//
// [FSM.Revision] is the index of the last command, even a failed one. Raft's internal entries
// (no-ops, barriers, configurations) do not count, because most of them never reach a state
// machine, and a caller that waited for one would wait forever.
//
// Revision decreases only if Raft is forced to restore an older snapshot. To restore a backup
// without that, first move it to a higher revision ([Backup.MoveTo]).
//
// # Determinism
//
// State and results depend only on the log. They do not depend on how the log was divided into
// batches, or on whether a replica has read all of it or started from a snapshot. The package uses
// no clock and no random numbers. The time of a change is the one that the leader wrote into the
// log entry, in UTC with nanoseconds. When keys expire depends on the stamps of commands ([Stamp]).
// Replicas with the same state write the same snapshot, byte for byte. Limits that decide whether a
// command is rejected are constants of the binary or of the cluster, never options of a node.
//
// # Retries and deadlines
//
// The store remembers the results of recent request IDs, and returns them to retries. From
// [WindowFormat] on, it rejects an attempt after its deadline, and one whose ID it may have
// forgotten. A write with an ID and a window therefore takes effect at most once. See ADR 61.
//
// # History
//
// With [HistoryLimits] set, the store keeps the replaced values of keys without a TTL, and who
// changed them. See [FSM.History] and [FSM.GetAt]. Versions are part of the state, so they are in
// snapshots and backups. What is kept depends on the format, so all replicas change their rules at
// the same log entry. [FSM.Replay] and resumed watchers use them for events that the ring lacks.
//
// # Failure
//
// A command that cannot be applied changes nothing and returns an error in its [Result], the same
// on every replica. No log entry and no snapshot makes this package panic. A snapshot is read
// completely and checked before it replaces the state. A corrupt one leaves the state unchanged.
//
// # Other state machines
//
// [Wrap] adds watches to any existing [raft.FSM]. Its comment lists their guarantees.
//
// # Versions
//
// Commands and snapshots are decoded strictly: the decoder rejects anything that the encoder would
// not have written. If it skipped an unknown field, a command could do one thing on a new replica
// and another on an old one.
//
// A later version may add operations and fields to version 1 of the command encoding, under new
// numbers. It must still read everything older. It may propose the new ones only when every member
// of the cluster understands them, because an older member rejects the command ([ErrBadCommand])
// that a newer one applies. The version byte changes only if the meaning of existing fields does.
// For snapshots only the version counts: any change of the format gets a new one, and every release
// also reads all earlier versions.
package fsm
