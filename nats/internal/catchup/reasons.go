package catchup

// Kind is what a watch needs from a node. Each kind includes the earlier ones.
type Kind uint8

const (
	FetchNothing Kind = iota
	FetchProof        // a verification: whether any key has changed since the position
	FetchEvents       // a replay of every change since the position
	FetchChanges      // the last change of each key since the position
	FetchList         // all keys
)

// Reason is why a watch resyncs. Reasons that arrive before the request is sent share it, and
// the [Resyncer] paces the requests.
type Reason uint8

const (
	NoReason Reason = iota

	// The watch finds these itself.

	WatchStarted     // it needs the initial state
	StoreChanged     // another cluster, or this one after a rollback, has replaced the store
	RevisionAwaited  // a reader of the mirror waits for a revision that no event has brought
	EventMissing     // an event links to a change that the watch lacks
	OtherKeysChanged // the same, or a batch is incomplete, but those changes need not match the pattern
	PreviousUnknown  // an event lacks the previous value that the consumer wants
	ChangeMissing    // a verification has found a change
	MessageDropped   // the buffer of nats.go was full
	BacklogFull      // an event was dropped; the resync waits until the consumer has emptied the backlog
	ReplyDropped     // the same for the rest of a shared reply
	StateIncomplete  // a list has continued at a later revision, or precedes the changes since a position
	EventsGone       // no replay is possible
	ChangesGone      // the store has forgotten some of the changes, or was restored from a backup
	FeedChanged      // between events and bundles

	// The client finds these in beacons and on its connection, for all its watches.

	LeaderChanged       // usually nothing was lost, and a verification is enough
	ResetAnnounced      // a beacon counts a reset
	BeaconMissing       // events may have been lost with it
	BeaconsResumed      // after a silence in which the store may have been replaced
	Reconnected         // to a NATS server
	ProcessFrozen       // the beacons that have waited in its socket prove nothing about the present
	SubscriptionRevoked // by a configuration reload of the NATS server
	StillRevoked        // the watch polls until the subscription is allowed again
)

var reasons = [...]struct {
	kind  Kind
	text  string // for the log, and for the Cause of an update
	heard bool
}{
	WatchStarted:     {kind: FetchList, text: "the watch has started"},
	StoreChanged:     {kind: FetchList, text: "the store was replaced, or restored from older files"},
	RevisionAwaited:  {kind: FetchChanges, text: "a reader waits for a revision"},
	EventMissing:     {kind: FetchEvents, text: "an earlier change under the prefix may not have arrived"},
	OtherKeysChanged: {kind: FetchEvents, text: "other keys have changed, which may match the pattern"},
	PreviousUnknown:  {kind: FetchEvents, text: "a previous value is not known"},
	ChangeMissing:    {kind: FetchEvents, text: "the last change did not arrive"},
	MessageDropped:   {kind: FetchChanges, text: "the client library dropped an event because its buffer was full"},
	BacklogFull:      {kind: FetchChanges, text: "the consumer was too slow"},
	ReplyDropped:     {kind: FetchList, text: "the consumer was too slow for a reply"},
	StateIncomplete:  {kind: FetchChanges, text: "the list is not enough"},
	EventsGone:       {kind: FetchChanges, text: "the missing events are no longer available"},
	ChangesGone:      {kind: FetchList, text: "the missing changes are no longer available"},
	FeedChanged:      {kind: FetchProof, text: "the watch has changed its subscription"},

	LeaderChanged:       {kind: FetchChanges, text: "there is a new leader", heard: true},
	ResetAnnounced:      {kind: FetchChanges, text: "the leader may not have published everything", heard: true},
	BeaconMissing:       {kind: FetchChanges, text: "a beacon is missing", heard: true},
	BeaconsResumed:      {kind: FetchChanges, text: "beacons have resumed", heard: true},
	Reconnected:         {kind: FetchChanges, text: "the connection was lost", heard: true},
	ProcessFrozen:       {kind: FetchProof, text: "the process was suspended"},
	SubscriptionRevoked: {kind: FetchChanges, text: "the NATS server terminated a subscription"},
	StillRevoked:        {kind: FetchChanges, text: "the NATS server rejected a subscription"},
}

func (r Reason) String() string { return reasons[r].text }

// IsRoutine reports whether r can come up at each change, although no event was lost.
func (r Reason) IsRoutine() bool { return r == OtherKeysChanged || r == PreviousUnknown }

// EndsSilence reports whether beacons have resumed, or will on the new connection, so that the
// resync may make the watch fresh.
func (r Reason) EndsSilence() bool { return reasons[r].heard }
