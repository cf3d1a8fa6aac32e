package service

import (
	"context"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Store holds the keys that a [Service], a [Replica] and a node's HTTP API serve. Packages node and
// raftwatch implement it. A store that lacks a feature returns an error that says so.
//
// Any goroutine may call its methods. Reads return the local state, as it is at the time of the
// call. Errors should be of type [*protocol.Error]; any other error is reported as CodeInternal.
type Store interface {
	// Propose starts a write, now or in its sender's turn, and does not wait for either. It calls
	// started once, possibly from another goroutine, with the write in progress or the reason that it
	// was rejected. A sender's writes take effect in the order of the calls, and so do those to one
	// key. At most [MaxWrites] are in progress, apart from those of type [Delayed] and [Retry].
	Propose(w Write, started func(Pending, error))
	// Publishes reports how many writes of [Publishers] wait for their turn.
	Publishes() Backlog
	// Apply is Propose for a caller that can block: it waits for its turn, and then for the result.
	Apply(ctx context.Context, w Write) (revision uint64, err error)
	// CheckWritable returns an error if the store rejects every write.
	CheckWritable() error
	// Clock returns the current cluster time. It returns false unless this is the leader of a
	// cluster that checks windows.
	Clock() (protocol.Reading, bool)

	// Linearize waits until the state includes every write that was acknowledged before the call,
	// at any node.
	Linearize(ctx context.Context) error
	// Await waits until the state includes all changes up to revision.
	Await(ctx context.Context, revision uint64) error
	// CheckLag returns an error if a revision is not worth waiting for. 0 stands for the current
	// one.
	CheckLag(revision uint64) error
	// Applied returns the revision up to which the state includes all changes, even while it
	// cannot be read.
	Applied() uint64

	// Revision is Applied as a read, which fails whenever the others do.
	Revision() (uint64, error)
	// Get returns the entry of a key.
	Get(key string) (protocol.Entry, error)
	// List returns the entries of all keys that match filter, as Puts. Opening a list and
	// abandoning it must cost about as much as a get, because the service does that to find small
	// lists and free locks.
	List(filter fanout.Filter) (Listing, error)
	// Since returns the newest change of each key that matches filter and has changed after
	// revision. If the changes since then are no longer known, the error is a
	// [*protocol.GoneError].
	Since(filter fanout.Filter, revision uint64) (Listing, error)
	// Replay visits every event of the keys that match filter in order, above one revision and up
	// to another that the state has reached. It calls pause every millisecond or so. It stops with
	// the error of pause or visit, or with CodeGone if the next event is no longer known.
	Replay(filter fanout.Filter, after, through uint64, pause func() error, visit func(*fanout.Event) error) error
	// EventsAfter returns how many events of any key follow a revision, or the largest int if that is
	// unknown. It must be cheap.
	EventsAfter(revision uint64) int
	// Watch is [fanout.Registry.Watch] for the new events of this node.
	Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error)

	// History returns the versions of a key, newest first.
	History(key string) ([]keyhistory.Version, error)
	// GetAt returns the entry that a key had at a revision.
	GetAt(key string, revision uint64) (protocol.Entry, error)
	// HistorySince is like Since, for the changes that the history knows.
	HistorySince(filter fanout.Filter, revision uint64) (Listing, error)
	// Timeline searches the history of many keys. It passes each slice of its work to turn, and
	// returns the first error of turn.
	Timeline(q TimelineRequest, turn func(work func()) error) (protocol.Timeline, error)
}

// Write is a request to change keys: a single operation, or a batch.
type Write struct {
	Operation protocol.Operation // unless Batch is set
	// Batch takes effect as a whole or not at all.
	Batch []protocol.Operation
	// RequestID is empty if there is none. Of several writes with the same ID, only the first takes
	// effect, and all get its result.
	RequestID string
	// Window limits when the write may take effect. Outside it, the result is a
	// [*protocol.LateError]. A store without a clock ignores it.
	Window protocol.Window
	// Sender identifies who sent the write. Senders take turns.
	Sender string
}

// Publishers is the one sender of all NATS writes without a reply subject.
const Publishers = "publishers"

// Backlog describes the writes of a sender that wait for their turn.
type Backlog int32

// Backlogs, from the shortest to the longest.
const (
	NoBacklog    Backlog = iota
	ShortBacklog         // some wait
	LongBacklog          // their sender should slow down
	FullBacklog          // even a small one was rejected, and none has left since
)

// Pending is a write in progress.
type Pending interface {
	// Wait blocks until the write has taken effect or failed, and returns its revision. It must be
	// called once.
	Wait() (revision uint64, err error)
}

// Delayed is a [Pending] write that is not in the order of the others, for example because only
// Wait proposes it. The [Service] calls Wait immediately, in a separate goroutine, and replies to
// later writes without waiting for it.
type Delayed func() (revision uint64, err error)

// Wait implements [Pending].
func (d Delayed) Wait() (uint64, error) { return d() }

// Retry is like [Delayed], for a write that shares an earlier attempt. The store counts only the
// values of that attempt toward its memory, so the service drops those of the retry.
type Retry func() (revision uint64, err error)

// Wait implements [Pending].
func (r Retry) Wait() (uint64, error) { return r() }

// Listing is a read of many keys, which is consumed entry by entry. It may keep a state in memory
// for as long as it is referenced.
type Listing struct {
	// Revision is the revision of the state: it includes all changes up to this one, and no
	// later ones.
	Revision uint64
	// Next returns the next entry, or false after the last one. Each key occurs once. Next is
	// called by one goroutine, some time after the method that returned the Listing.
	//
	// While Next skips many keys, it should return a zero Change and true every millisecond or so.
	// Such a pause lets other readers take a turn, and ends the search if its client has left.
	Next func() (protocol.Change, bool)
	// After, if not nil, returns a function like Next for the same state. It returns the keys
	// that match filter and come after key. After may be called by any goroutine, also during a
	// call of Next.
	After func(filter fanout.Filter, key string) func() (protocol.Change, bool)
	// Held, if not nil, returns how many bytes the Listing alone keeps in memory, because the
	// store has replaced the values since.
	Held func() uint64
}

// heldTooLong reports whether the state keeps more memory in use than is allowed for long.
func (l Listing) heldTooLong() bool { return l.Held != nil && l.Held() > MaxHeldBytes }
