// Package fanout delivers changes of keys to any number of watchers. A slow watcher never delays a
// write.
//
// A [Bus] is a small key-value store with watches, for the settings and other keys of one program:
//
//	b, err := fanout.NewBus(fanout.BusOptions{})
//	b.Put("log.level", []byte("debug"))
//	w, err := b.Watch(ctx, "log.>", fanout.WithInitial())
//	for e := range w.Events() { … }
//
// A [Mirror] is a copy of the keys that match a pattern, which keeps itself current. A bus has one, and so
// has each other [Source], such as a client of a cluster.
//
// A state machine, such as one behind a Raft log, uses the parts of a Bus directly:
//
//	state machine ─ Push, Flush ─▶ Ring ─▶ Dispatcher ─▶ Registry ─▶ Watchers
//	                                 └───▶ Cursors of other readers
//
// One goroutine pushes to the ring.
//
// # Guarantees
//
//   - Writes do not wait. [Ring.Push] and [Ring.Flush] take no lock and wait for no watcher,
//     however many there are and however slow they are. The ring overwrites its oldest events
//     instead. A Flush does not even wake the dispatcher if no watcher matches the keys that
//     changed.
//   - Order. A watcher receives events in the order of their revisions, each at most once.
//   - Losses are reported. A watcher that lost events receives one [Lagged] event with the range of
//     the lost revisions, in place of these events. It comes even if no later event does. Every
//     change in the range was applied before the watcher can receive the Lagged event, so a read
//     made afterwards includes the change.
//   - Batches are whole. A watcher receives all matching events of a revision or none of them. It
//     loses a batch that has more matching events than its buffer holds.
//   - Watchers are independent. A slow consumer fills the buffer of its own watcher and affects no
//     other. Watchers whose consumer is waiting are usually served first.
//   - A watch starts at an exact revision. A watcher receives every matching event above
//     [Watcher.Start] and none at or below. An event published after Watch returned is above,
//     unless the state that [WithInitial] read includes it already, or [FromRevision] or
//     DispatcherOptions.After excludes it. A watch that goes from history ([FromRevision]) or from
//     the present state ([WithInitial]) to new events misses none and repeats none.
//   - Progress is in order. When a watcher receives a [Progress] event ([WithProgress]), it has
//     received every matching event up to that revision, or a Lagged event in its place.
//   - Faulty input does no harm to others. A nil event is ignored. If a function of a [Snapshot]
//     panics, only the watcher that reads this snapshot ends, with [ErrSnapshot]. These functions
//     may call any method of the package. But a panic of DispatcherOptions.Observe, or of the
//     Logger's handler, ends all watchers and is a panic of [Dispatcher.Run].
//   - The counts add up. For each watcher, and for all together in [Stats], matched = delivered +
//     conflated + dropped + pending. Stats has one more summand, discarded: events that were
//     pending when their watcher ended.
//
// # How events are lost
//
// Events are lost in three cases, all counted in [Stats]:
//
//   - The ring wraps around before the dispatcher has read it. Every watcher receives a Lagged
//     event.
//   - The buffer of a watcher is full, by count or by bytes. The [Policy] of the watcher decides
//     what is dropped. By default these are the newest events: the buffered ones stay, and the
//     Lagged event comes before the next event that fits.
//   - They have waited while many bytes of other events came, and the watcher has a limit for that
//     ([WithBufferBytes] with [DropOldest]).
//
// A watcher reads history by itself: the events of [FromRevision], or those after the state of
// [WithInitial]. The writer can overtake it there, except with [Conflate]. Then this watcher alone
// receives a Lagged event, and Stats do not count the loss. But they count the watcher as cancelled
// if its policy is [Cancel].
//
// # Goroutines
//
//   - The owner of a [Dispatcher] starts a goroutine for [Dispatcher.Run]. Run starts a second
//     goroutine, which makes the scheduler run the first one sooner, and waits for it before it
//     returns.
//   - One goroutine at a time calls Push and Flush of a ring.
//   - One goroutine at a time uses a [Cursor].
//   - A watcher has no goroutine, its consumer asks for events. Only [Watcher.Chan] starts one.
//     [Watcher.Stop] waits for its end, unless the [Snapshot] of the watcher is being read.
//   - A [Bus] has the goroutines of its dispatcher, which end with [Bus.Close].
//
// The standard library adds a short-lived goroutine when a context ends, and for the finalizer of a
// watcher that was dropped without Stop.
//
// Package fanouttest checks these guarantees in your own tests.
package fanout
