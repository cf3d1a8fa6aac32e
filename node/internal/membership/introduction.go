package membership

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// HTTP paths that a node serves on its Raft port.
const (
	IdentityPath = "/v1/identity"
	membersPath  = "/v1/members"
)

// probeTimeout bounds one request for a node's [Introduction].
const probeTimeout = 2 * time.Second

// Introduction is what a node tells others about itself, as JSON at [IdentityPath] on its Raft port.
type Introduction struct {
	ID         string `json:"id"`
	Cluster    string `json:"cluster"`     // id of its cluster; empty if the node does not know it
	InCluster  bool   `json:"founded"`     // the node is a member of a cluster
	MaxPayload int64  `json:"max_payload"` // maximum payload of its broker, in bytes

	// Version 704ce69 does not send the fields below.
	Directory string     `json:"directory"`          // id of the node's data directory
	Bootstrap *Bootstrap `json:"founding,omitempty"` // set while the node waits to found a cluster
	// If the node is a founder: data directories of all founders, by node id.
	InitialMembers map[string]string `json:"founders,omitempty"`
	Members        []string          `json:"members,omitempty"` // ids of the members that the node knows
	Routes         string            `json:"routes,omitempty"`  // where other brokers reach the node's; empty: they cannot

	// Format is the latest format of the log that the program knows; see [fsm.LatestFormat]. The first two releases do
	// not send it.
	Format int `json:"format,omitempty"`
	// Run tells this process from others on copies of the same data directory; see [transport.Process].
	Run string `json:"run,omitempty"`
	// Joined has the data directories with which members have joined, by node id.
	Joined map[string]string `json:"joined,omitempty"`
	// Left is set if the node knows that it was removed, and has ended its Raft. If it is added again, it takes part
	// only after a restart.
	Left bool `json:"left,omitempty"`
	// Serves is set if the node's broker lets it answer requests and publish events.
	Serves bool `json:"serves,omitempty"`
	// ChecksSecret reports whether the node refuses peers with another cluster secret; see [transport.Secrets].
	// Releases up to 0.3 do not send it.
	ChecksSecret *bool `json:"checks_secret,omitempty"`
}

// Introduce returns the introduction of this node.
func (m *Members) Introduce() Introduction {
	founding := m.Bootstrapping.Load() // read first: the founders are recorded before Founding becomes nil
	members := m.configuration()
	ids, directories := make([]string, len(members)), make(map[string]string)
	for i, s := range members {
		ids[i] = string(s.ID)
		if _, directory := transport.CutAddress(s.Address); directory != "" {
			directories[ids[i]] = directory
		}
	}
	return Introduction{
		ID:             m.options.ID,
		Cluster:        m.ClusterID(),
		InCluster:      !m.Joining.Load() && len(members) > 0,
		MaxPayload:     m.host.MaxPayload(),
		Directory:      m.Identity.Get().Directory,
		Bootstrap:      founding,
		InitialMembers: m.Identity.InitialMembers(),
		Members:        ids,
		Routes:         m.host.RoutesAddress(),
		Format:         fsm.LatestFormat,
		Run:            m.Consensus.Auth.Run,
		Joined:         directories,
		Left:           m.hasLeft(),
		Serves:         m.host.Serves(),

		ChecksSecret: new(m.Consensus.Auth.Secrets.Any()),
	}
}

// ClusterID returns the id of the cluster that this node's data belong to, or "" if the node does not
// know it.
func (m *Members) ClusterID() string {
	if cluster, ok := m.host.Cluster(); ok {
		return cluster.ID
	}
	if own := m.Identity.Get().Cluster; own != "" { // the state machine may not have applied the entry with the id yet
		return own
	}
	return m.host.PublishedCluster()
}

// queryMember returns the introduction of a member, or an empty one if the node at hostPort is not that member.
func (m *Members) queryMember(ctx context.Context, id, hostPort string) (peer Introduction) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := m.Peers.Get(ctx, hostPort, IdentityPath, &peer); err != nil || peer.ID != id || peer.Cluster != m.ClusterID() {
		return Introduction{}
	}
	return peer
}

// queryAndRecordFormat asks a member for its introduction, and remembers the format that it knows.
func (m *Members) queryAndRecordFormat(ctx context.Context, s raft.Server) (peer Introduction, err error) {
	if err := m.Peers.Get(ctx, string(s.Address), IdentityPath, &peer); err != nil {
		return peer, err
	}
	if peer.ID != string(s.ID) {
		return peer, fmt.Errorf("%s is a different node: %s", s.Address, peer.ID)
	}
	m.formats.Store(s.ID, max(peer.Format, fsm.FirstFormat))
	return peer, nil
}

// AllKnow returns an error that names a member which does not know a format of the log. For one that does not answer, it
// takes what that member told before: a cluster has to go on with a dead node.
func (m *Members) AllKnow(ctx context.Context, format int) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, s := range m.servers() {
		if s.ID == m.self() {
			continue
		}
		_, err := m.queryAndRecordFormat(ctx, s)
		known, ok := m.formats.Load(s.ID)
		if !ok {
			return fmt.Errorf("%w: every node must support this, and %s did not report its version: %w; start it, or remove it from the cluster", errs.ErrOldMember, s.ID, err)
		}
		if known.(int) < format {
			return fmt.Errorf("%w: %s runs an older version, which does not support this; upgrade all nodes", errs.ErrOldMember, s.ID)
		}
	}
	return nil
}

// routesPeriod is how often a node asks the others where their brokers listen. They may have been restarted with
// another address.
const routesPeriod = 10 * time.Second

// followRoutes records where the brokers of the other members listen for routes. At its next start, this node's
// broker connects to them. Otherwise the brokers would not meet again if all of them stop, and the members that
// the flags name have been replaced. It also remembers which formats of the log the members know; see AllKnow.
func (m *Members) followRoutes(ctx context.Context) {
	recorded := m.Dir.Routes()
	for {
		_, changed := m.Roster.Get()
		if found := m.queryRoutes(ctx, recorded); len(found) > 0 && !maps.Equal(found, recorded) {
			if err := m.Dir.RecordRoutes(found); err != nil {
				m.log.Warn("cannot record the addresses of the other NATS servers", "error", err)
			} else {
				recorded = found
			}
		}
		select {
		case <-changed:
		case <-time.After(routesPeriod):
		case <-ctx.Done():
			return
		}
	}
}

// queryRoutes asks all other members for the addresses of their brokers. For those that do not answer, it returns the
// recorded ones.
func (m *Members) queryRoutes(ctx context.Context, recorded map[string]string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	found := make(map[string]string)
	for _, s := range m.servers() {
		if s.ID == m.self() {
			continue
		}
		asking.Go(func() {
			id := string(s.ID)
			at := recorded[id]
			if peer, err := m.queryAndRecordFormat(ctx, s); err == nil && peer.Cluster == m.ClusterID() {
				at = peer.Routes
			}
			if at != "" {
				mu.Lock()
				defer mu.Unlock()
				found[id] = at
			}
		})
	}
	asking.Wait()
	return found
}
