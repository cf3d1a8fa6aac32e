package membership

import (
	"context"
	"maps"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// HTTP paths that a node serves on its Raft port.
const (
	IdentityPath = "/v1/identity"
	membersPath  = "/v1/members"
)

// probeTimeout bounds one request for a node's [Introduction].
const probeTimeout = 2 * time.Second

// Introduction describes a node to its peers. It is served as JSON at [IdentityPath] on the Raft
// port.
type Introduction struct {
	ID         string `json:"id"`
	Cluster    string `json:"cluster"`     // cluster ID; empty if the node does not know it yet
	InCluster  bool   `json:"founded"`     // the node is a member of a cluster
	MaxPayload int64  `json:"max_payload"` // maximum payload of its NATS server, in bytes

	Directory string     `json:"directory"`          // ID of the node's data directory
	Bootstrap *Bootstrap `json:"founding,omitempty"` // set while the node waits to bootstrap
	// InitialMembers maps each initial member's ID to its data directory. Only initial members send
	// it.
	InitialMembers map[string]string `json:"founders,omitempty"`
	Members        []string          `json:"members,omitempty"` // IDs of the members that the node knows
	Routes         string            `json:"routes,omitempty"`  // route address of its NATS server; empty if it has none
	Server         string            `json:"server,omitempty"`  // ID of its embedded NATS server

	// Format is the latest log format that the node supports; see [Formats].
	Format int `json:"format,omitempty"`
	// Run distinguishes this process from others on copies of the same data directory; see
	// [transport.Process].
	Run string `json:"run,omitempty"`
	// Joined maps each member's ID to the data directory that it joined with.
	Joined map[string]string `json:"joined,omitempty"`
	// Left is set if the node knows that it was removed and has shut Raft down. If it is added
	// again, it needs a restart to participate.
	Left bool `json:"left,omitempty"`
	// DataLost is set while the node's data directory is gone, so that it stores no writes.
	DataLost bool `json:"data_lost,omitempty"`
	// ChecksSecret reports whether the node rejects peers with a different cluster secret; see
	// [transport.Secrets].
	ChecksSecret bool                `json:"checks_secret"`
	Standing     *transport.Standing `json:"standing,omitempty"`

	// Access is what the node requires of its clients.
	Access datadir.Access `json:"access,omitempty"`

	at string // where the node responded; set by [introductions]
}

// remedy is [transport.Process.Remedy] for the member id of this node's cluster.
func (i Introduction) remedy(id string) string {
	return transport.Process{Identity: datadir.Identity{Node: i.ID}, Standing: i.Standing}.Remedy(id)
}

// Introduce returns the introduction of this node.
func (m *Members) Introduce() Introduction {
	bootstrap := m.Bootstrapping.Load() // read first: the initial members are recorded before this becomes nil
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
		Directory:      m.consensus.Auth.Self.Get().Directory,
		Bootstrap:      bootstrap,
		InitialMembers: m.consensus.Auth.Self.InitialMembers(),
		Members:        ids,
		Routes:         m.host.RoutesAddress(),
		Server:         m.host.ServerID(),
		Format:         m.options.Formats.Latest,
		Run:            m.consensus.Auth.Run,
		Joined:         directories,
		Left:           m.HasLeft(),
		DataLost:       m.consensus.DataLost(),

		ChecksSecret: m.consensus.Auth.Secrets.Any(),
		Standing:     m.consensus.Auth.Describe().Standing,
		Access:       m.options.Access(),
	}
}

// ClusterID returns the ID of the cluster that this node's data belongs to, or "" if it is not
// known yet.
func (m *Members) ClusterID() string {
	if cluster, ok := m.options.Machine.Cluster(); ok {
		return cluster.ID
	}
	if own := m.consensus.Auth.Self.Get().Cluster; own != "" { // the state machine may not have applied the entry with the ID yet
		return own
	}
	known, _ := m.options.Publishing.Record.Get()
	return known.Cluster
}

// queryMember returns a member's introduction, or an empty one if the node at hostPort is not that
// member.
func (m *Members) queryMember(ctx context.Context, id, hostPort string) (peer Introduction) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := m.consensus.Peers.Get(ctx, hostPort, IdentityPath, &peer); err != nil || peer.ID != id || peer.Cluster != m.ClusterID() {
		return Introduction{}
	}
	return peer
}

// routesPeriod is how often a node queries the route addresses of the other NATS servers, which can
// change with a restart.
const routesPeriod = 10 * time.Second

// followRoutes makes this node's NATS server connect to those of the other members, and records
// their route addresses for its next start. Without the record, the servers could not find each
// other after a full shutdown once the members in the flags have been replaced.
func (m *Members) followRoutes(ctx context.Context) {
	recorded := m.options.Dir.Routes()
	for {
		_, changed := m.Roster.Get()
		timing.Wake(m.natsServers.wanted) // a route may break when the Raft port is unreachable too
		running, found := m.queryRoutes(ctx), make(map[string]string)
		for _, s := range m.servers() {
			at, responded := running[string(s.ID)]
			if !responded {
				at = recorded[string(s.ID)]
			}
			if at != "" {
				found[string(s.ID)] = at
			}
		}
		if len(found) > 0 && !maps.Equal(found, recorded) {
			if err := m.options.Dir.RecordRoutes(found); err != nil {
				m.log.Warn("cannot record the addresses of the other NATS servers", "error", err)
			} else {
				recorded = found
			}
		}
		if err := m.host.AddRoutes(ctx, running); err != nil {
			m.log.Warn("cannot add a route to another member's NATS server; restart this node", "error", err)
		}
		select {
		case <-changed:
		case <-time.After(routesPeriod):
		case <-ctx.Done():
			return
		}
	}
}

// queryRoutes returns the route addresses of the other members that respond.
func (m *Members) queryRoutes(ctx context.Context) map[string]string {
	found := make(map[string]string)
	for id, peer := range introductions(ctx, m.consensus.Peers, m.ClusterID(), m.otherServers(), nil) {
		if peer.Cluster == m.ClusterID() {
			found[id] = peer.Routes
		}
	}
	return found
}
