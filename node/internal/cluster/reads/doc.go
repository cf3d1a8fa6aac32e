// Package reads decides when a node's state may be read. It reads no keys: a caller waits here, and
// then reads the state machine.
//
// # What each read waits for
//
//   - A linearizable read on the leader calls [Reads.ConfirmLeadership], which waits for a quorum's
//     heartbeats and for the committed entries (leader.go). It then reads through
//     [UnlessRestoring], because a restore may have started in between.
//   - On any node, [Reads.Linearize] does the same on the leader. A follower fetches the leader's
//     revision, and waits until it has applied that (follower.go). An HTTP get waits for that only
//     briefly, and otherwise goes to the leader; see [Reads.CatchUpPromptly].
//   - A stale read calls [Reads.Await], or checks [Reads.RecoveryErr] if it must not block. After a
//     start, the node first reapplies what it had applied before (recovery.go).
//   - A mirror calls [Reads.AwaitCatchUp], which also waits for the writes that the node missed
//     while it was down. A watcher's initial state needs those too, unless the node is stale; see
//     [Reads.AwaitInitialState].
//
// # Rules
//
//   - A proof counts only for the reads that arrived before it started. Those that arrive during it
//     share the next one (gate.go).
//   - No read depends on a clock or a lease.
//
// # Goroutines
//
// One goroutine runs the leader's proofs, and one a follower's queries. A third polls until
// recovery has ended. [Options.Life] owns all three.
package reads
