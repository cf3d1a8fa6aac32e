// Package node runs a complete Watchcast node inside an application: Raft with its log on disk, the
// key-value state machine, in-process watchers, a NATS server with the key-value service, and HTTP.
//
//	n, err := node.Start(ctx, node.Config{})
//	defer n.Close()
//	w, err := n.Watch(ctx, "app.>")
//	revision, err := n.Put(ctx, "app.color", []byte("blue"))
//
// The command watchcast node runs the same node, but also manages its process: it sets Go's memory
// limit, bounds the sum of the NATS clients' backlogs by that limit, and queues its log. An
// embedded node does none of this, so a [Config.Logger] that blocks can stall it.
//
// One process can run several nodes. Importing this package exposes /debug/pprof/ and /debug/vars
// on [net/http.DefaultServeMux], because nats-server and the Prometheus client register them there.
// An application that serves HTTP should use its own ServeMux. The import can also reset the
// standard logger after another package's init function has configured it, so call log.SetOutput,
// log.SetFlags or slog.SetDefault in main.
//
// # Guarantees
//
//   - A write that returned without an error is on the disks of a quorum. Every watcher of its key
//     receives it in revision order, or is notified of the loss.
//   - [Node.Get] on the leader is linearizable: it sees every write that returned before the call,
//     on any node.
//   - [Node.Backup] contains the state at one revision. [Node.Restore] makes it the state of the
//     whole cluster, at a revision above all earlier ones.
//   - A restart does not publish events again. After a crash, events that were published in the
//     last one or two seconds may be published again. If the leader fails, a subscriber on another
//     NATS server receives every event, or is notified of those that it may have missed.
//
// # Goroutines
//
// [Start] starts the node's goroutines; [Node.Close] stops them and waits for them. Most belong to
// the parts of the node: Raft, the NATS server, the two connections to it, HTTP, the dispatcher and
// the publisher. The others follow leadership and the membership, serve linearizable reads, write
// the record of published events, take snapshots, and disconnect slow clients.
//
// # Failure
//
// A node shuts down if it cannot write its log, if it belongs to another cluster, if another
// process has the same ID, or if it permanently loses its NATS connection; see [Node.Failed].
package node
