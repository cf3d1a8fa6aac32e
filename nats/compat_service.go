package nats

import (
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/service"
)

// Deprecated: use the constants of the same names in package service.
const (
	MaxWrites   = service.MaxWrites
	MaxReads    = service.MaxReads
	MaxListings = service.MaxListings
	MaxAwaiting = service.MaxAwaiting
	AwaitTime   = service.AwaitTime
)

// Service serves requests while its node is the leader.
//
// Deprecated: use [service.Service].
type Service = service.Service

// ServiceOptions configures a [Service] or a [Replica].
//
// Deprecated: use [service.Options].
type ServiceOptions = service.Options

// Backend is the store that a [Service] reads and writes.
//
// Deprecated: use [service.Backend].
type Backend = service.Backend

// Lister reads many keys from a state.
//
// Deprecated: use [service.Lister].
type Lister = service.Lister

// Listing is a list that is read entry by entry.
//
// Deprecated: use [service.Listing].
type Listing = service.Listing

// Pending is a write in progress.
//
// Deprecated: use [service.Pending].
type Pending = service.Pending

// Replica serves stale reads on every node.
//
// Deprecated: use [service.Replica].
type Replica = service.Replica

// ReplicaBackend is the local state of a node.
//
// Deprecated: use [service.ReplicaBackend].
type ReplicaBackend = service.ReplicaBackend

// StartService subscribes to requests and answers them until Stop is called.
//
// Deprecated: use [service.Start].
func StartService(b Backend, o ServiceOptions) (*Service, error) { return service.Start(b, o) }

// StartReplica subscribes to stale reads and answers them until Stop is called.
//
// Deprecated: use [service.StartReplica].
func StartReplica(b ReplicaBackend, o ServiceOptions) (*Replica, error) {
	return service.StartReplica(b, o)
}

// ServiceConn returns the options that the connection of a [Service] or a [Replica] needs.
//
// Deprecated: use [service.ConnOptions].
func ServiceConn() []nats.Option { return service.ConnOptions() }
