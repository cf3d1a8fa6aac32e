package fanouttest

import (
	"slices"

	"github.com/watchcast/watchcast/fanout"
)

// ReceiverOption describes how the guarantees for a receiver differ from the usual ones.
type ReceiverOption func(*Receiver)

// Conflated is for the policy [fanout.Conflate]: a change may be missing if there is a later one of
// the same key.
func Conflated() ReceiverOption {
	return func(r *Receiver) { r.conflated = true }
}

// Ops is for [fanout.WithOps]: the receiver gets only changes of these operations.
func Ops(ops ...fanout.Op) ReceiverOption {
	return func(r *Receiver) { r.ops = slices.Clone(ops) }
}

// Initial is for [fanout.WithInitial]: the receiver first gets the state at the start, one Put for
// each key in any order, then a Progress event, then the changes.
func Initial() ReceiverOption {
	return func(r *Receiver) { r.initial = true }
}

// OwnLosses is for a receiver that is notified only of its own losses. This is so for a watcher
// whose dispatcher was not overtaken ([fanout.Stats].Gaps is 0), and that does not read history.
// Then a Lagged event must begin and end with a change for the receiver. Otherwise its range may be
// larger, up to the next received events.
func OwnLosses() ReceiverOption {
	return func(r *Receiver) { r.own = true }
}

// AtLeastOnce is for a receiver behind a connection that may repeat events. It ignores events that
// are not above the last revision seen of their key. Events are in order only for each key, batches
// may be incomplete, and PrevValue is not transmitted.
func AtLeastOnce() ReceiverOption {
	return func(r *Receiver) { r.atLeastOnce = true }
}

// Unmarked is for a plain subscriber, which gets no Lagged events. It can only use a [Chain], which does not
// show the loss of a key's last change, so [Receiver.Verify] does not check that every loss is reported, or
// that the receiver has the committed state. It includes [AtLeastOnce].
func Unmarked() ReceiverOption {
	return func(r *Receiver) { r.atLeastOnce, r.unmarked = true, true }
}

// Healing is for a self-healing watch, like that of the NATS client. It begins with nothing. It receives the
// state and then changes. After a loss it asks for the difference ([Receiver.Answer]).
//
// So it may miss a change if there is a later one of the key, and it reports no losses. But a Progress event
// means that the events so far lead to the committed state at its revision. At the end they must lead to the
// last committed state. Each key's events are in revision order, without duplicates. PrevValue is not
// transmitted.
//
// The receiver must start at 0, and the state of the log must not be replaced.
func Healing() ReceiverOption {
	return func(r *Receiver) { r.atLeastOnce, r.healing = true, true }
}

// RereadsWith makes [Receiver.Follow] read the state after each Lagged and Reset event, as a
// consumer has to do to stay correct. read must return a state that includes everything that was
// pushed before the call.
func RereadsWith(read func() (revision uint64, state State)) ReceiverOption {
	return func(r *Receiver) { r.read = read }
}

// wants reports whether a committed change or Reset is for the receiver.
func (r *Receiver) wants(e *fanout.Event) bool {
	return e.Op == fanout.Reset || r.wantsOp(e.Op) && r.filter.Match(e.Key)
}

func (r *Receiver) wantsOp(op fanout.Op) bool {
	return len(r.ops) == 0 || slices.Contains(r.ops, op)
}
