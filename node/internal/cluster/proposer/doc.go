// Package proposer takes a leader's writes to Raft, and decides which of them wait or are rejected.
// It also keeps the cluster's time, and proposes the expiry of keys. docs/internals/architecture.md lists the
// queues before and after this package.
//
// # Steps
//
// HTTP and in-process callers can wait, and use [Term.Write]. The NATS service uses [Term.Start]. Before
// either, [Term.SetWindow] adds the client's deadline (clock.go). A write then passes these steps, in
// this order:
//
//  1. Validation (check.go), so that an invalid command takes no log entry.
//  2. The attempts that are in flight (inflight.go) or waiting. A retry shares the outcome of the
//     first attempt, and skips the remaining steps.
//  3. The queue in which senders take turns (queue.go and share.go). Renewals skip it, and those
//     from Start share log entries (renewals.go).
//  4. The gate that a restore closes, and the check that the node has not failed.
//  5. The stamp with the cluster's time (clock.go), and the size limit of a log entry.
//  6. The quota of the store, and those of prefixes (quota.go).
//  7. [consensus.Participant.Propose].
//
// The leader's own commands skip steps 1 and 3, through [Term.Apply].
//
// # Rules
//
//   - A write holds its turn and its share of the quota until Raft has returned its result, even if
//     its caller has given up.
//   - A sender's writes enter the log in the order of its calls, and so do all writes to one key.
//     The exception is a renewal: it may pass writes that do not change its key, and be passed while
//     it waits for its shared entry.
//
// # Goroutines
//
// The steps run on the goroutine that calls Write or Start. While writes wait in the queue, one more
// goroutine proposes them. The first renewal of a batch proposes all of them, and waits for the
// goroutines that collect their results.
// Write may leave a goroutine behind that waits for Raft, and [Proposer.WarnFull] one that scans
// the keys. [Options.Life] waits for both.
package proposer
