package nats

import (
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/publisher"
)

// Deprecated: use the constants of the same names in package publisher.
const (
	AckPatience  = publisher.AckPatience
	LostPause    = publisher.LostPause
	MeetPatience = publisher.MeetPatience
)

// Publisher publishes the events of a ring.
//
// Deprecated: use [publisher.Publisher].
type Publisher = publisher.Publisher

// PublisherOptions configures a [Publisher].
//
// Deprecated: use [publisher.Options].
type PublisherOptions = publisher.Options

// Audience records what a node knows about the NATS servers of the other nodes.
//
// Deprecated: use [publisher.AckTracker].
type Audience = publisher.AckTracker

// Hearing determines which events have reached a node's own NATS server.
//
// Deprecated: use [publisher.BeaconTracker].
type Hearing = publisher.BeaconTracker

// NewPublisher returns a publisher.
//
// Deprecated: use [publisher.New].
func NewPublisher(o PublisherOptions) (*Publisher, error) { return publisher.New(o) }

// NewAudience returns the Audience of a node.
//
// Deprecated: use [publisher.NewAckTracker].
func NewAudience(node string) *Audience { return publisher.NewAckTracker(node) }

// NewHearing returns the Hearing of a node that has just started.
//
// Deprecated: use [publisher.NewBeaconTracker].
func NewHearing(node string, local bool) *Hearing { return publisher.NewBeaconTracker(node, local) }

// PublisherConn returns the options that the connection of a [Publisher] needs.
//
// Deprecated: use [publisher.ConnOptions].
func PublisherConn() []nats.Option { return publisher.ConnOptions() }
