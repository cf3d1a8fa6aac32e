// Package fanout delivers key changes to any number of watchers. A slow watcher never delays a
// write.
//
// A [Bus] is a small in-process key-value store with watches:
//
//	b, err := fanout.NewBus(fanout.BusOptions{})
//	w, err := b.Watch(ctx, "log.>")
//	b.Put("log.level", []byte("debug"))
//	for e := range w.Events() {
//		fmt.Println(e) // put log.level="debug" at revision 1
//	}
//
// A [Mirror] is a local copy of the keys that match a pattern, kept up to date automatically. Every
// [Source] provides one, including a Bus and the client of a cluster.
//
// A state machine, such as one behind a Raft log, uses the parts of a Bus directly. It pushes
// events to the bounded, lock-free ring from a single goroutine:
//
//	state machine ─ Push, Flush ─▶ Ring ─▶ Dispatcher ─▶ Registry ─▶ Watchers
//	                                 └───▶ Cursors of other readers
//
// # Guarantees
//
//   - Writes never wait. [Ring.Push] and [Ring.Flush] take no lock, however many watchers there are
//     and however slow they are. The ring overwrites its oldest events instead. Flush does not even
//     wake the dispatcher if nobody watches the keys that changed.
//   - Events are ordered. A watcher receives them in revision order, each at most once.
//   - Losses are reported. Lost events are replaced by one [Lagged] event with their revision
//     range, even if no later event follows. Every change in the range is applied before that event
//     can be received, so a subsequent read includes it.
//   - Batches are atomic. A watcher receives all matching events of a revision or none. It loses a
//     batch that has more matching events than its buffer holds; see [WithBuffer] for the
//     exception.
//   - Watchers are independent. A slow consumer fills only its own buffer. Watchers with a waiting
//     consumer are usually served first.
//   - A watch starts at an exact revision. A watcher receives every matching event above
//     [Watcher.Start] and none at or below it. That covers every event published after Watch
//     returns, unless the initial state of [WithInitial] already includes it, or [FromRevision] or
//     DispatcherOptions.After excludes it. The switch from history or initial values to live events
//     has no gaps or duplicates.
//   - Progress is ordered. A [Progress] event ([WithProgress]) follows every matching event up to
//     its revision, or the Lagged event that replaces them.
//   - Faults are contained. A nil event is ignored. If a function of a [Snapshot] panics, only the
//     watcher that reads it closes, with [ErrSnapshot]. Those functions may call any method of this
//     package. However, a panic in DispatcherOptions.Observe or in the Logger's handler closes all
//     watchers and propagates from [Dispatcher.Run].
//   - The counters add up. For each watcher, matched = delivered + conflated + dropped + pending.
//     The totals in [Stats] also include discarded events, which were pending when their watcher
//     closed.
//
// # How events are lost
//
// There are four cases, all counted in [Stats]:
//
//   - The ring wraps around before the dispatcher has read it. Every watcher receives a Lagged
//     event.
//   - A watcher's buffer is full, by count or by bytes. Its [Policy] decides what to drop. By
//     default, buffered events stay, new ones are dropped, and a Lagged event precedes the next one
//     that fits.
//   - Events are still pending after too many bytes of later events ([WithBufferBytes] with
//     [DropOldest]).
//   - A dispatcher that was stopped cannot deliver its backlog within about a second; see
//     [Dispatcher.Run].
//
// A watcher reads history directly from the ring: the events of [FromRevision], or those that
// follow the state of [WithInitial]. The writer can overtake it there, unless its policy is
// [Conflate]. Only that watcher receives a Lagged event, and Stats does not count the loss,
// although it counts a cancellation under the policy [Cancel].
//
// # Goroutines
//
//   - The owner of a [Dispatcher] starts a goroutine for [Dispatcher.Run]. Run starts a helper
//     goroutine that reduces scheduling latency, and waits for it before returning.
//   - Only one goroutine at a time may call a ring's Push and Flush, or use a [Cursor].
//   - A watcher has no goroutine; its consumer pulls events. Only [Watcher.Chan] starts one.
//     [Watcher.Stop] waits for it, unless the watcher's [Snapshot] is being read.
//   - A [Bus] owns its dispatcher's goroutines, which exit on [Bus.Close].
//
// The standard library adds a short-lived goroutine when a context is canceled, and to finalize a
// watcher that was abandoned without Stop.
package fanout
