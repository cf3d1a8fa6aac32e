package nats

import (
	"fmt"

	"github.com/watchcast/watchcast/fanout"
)

// UpdateKind is the kind of an [Update].
type UpdateKind uint8

// Kinds of updates that a [Watch] returns.
const (
	// Changed: a key has changed. Event describes the change.
	Changed UpdateKind = iota + 1
	// Synced comes once, after the initial state. Revision is that of the state. A raw watch
	// returns no initial state; it reports losses from Synced on.
	Synced
	// Stale: the changes returned so far may be out of date, until Fresh follows. Cause gives the reason, for
	// example that there is no leader, or that the consumer was too slow.
	Stale
	// Fresh ends Stale: all changes up to Revision were returned. A raw watch does not return
	// missed changes; for it Fresh only means that new changes arrive again, and Revision is 0.
	Fresh
	// Lost is returned only by raw watches: changes were lost. Key is the key, or empty if any key may be
	// affected. Range contains the revisions of the lost changes, or is zero if they are not known. Cause
	// describes how the loss was detected.
	Lost

	// answered follows the changes of a reply in a mirror's watch. They complete the state at Revision.
	answered
)

// String returns the name of the kind in lower case.
func (k UpdateKind) String() string {
	switch k {
	case Changed:
		return "changed"
	case Synced:
		return "synced"
	case Stale:
		return "stale"
	case Fresh:
		return "fresh"
	case Lost:
		return "lost"
	}
	return fmt.Sprintf("kind(%d)", uint8(k))
}

// Update is a change of a key, or a notice about the watch itself.
//
// The events of the initial state share memory, about 64 KiB at a time. To keep only a few of their values, copy them.
type Update struct {
	Kind     UpdateKind
	Event    *fanout.Event // of Changed; do not modify it or its value, which other watches may share
	Asked    bool          // of Changed: the change comes from the reply to a request, not from an event
	Revision uint64        // of Synced and Fresh
	Key      string        // of Lost
	Range    Range         // of Lost
	Cause    string        // of Stale and Lost; one line
}
