package membership

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
)

const (
	// serverOnly is the query parameter of [IdentityPath] that requests only the IDs of a node, its
	// cluster and its NATS server. Release 0.22 ignores it.
	serverOnly = "server"

	serverQueryPause = 50 * time.Millisecond // between queries while an unknown server is dialing
	// unnamedTime is how long a member's response without the ID of its server counts.
	unnamedTime = 10 * serverQueryPause

	recheckPeriod = time.Second // of the servers that were admitted without being known
)

// natsServers records which NATS server each of the other members runs.
type natsServers struct {
	wanted chan struct{} // one slot; signaled when the record may be outdated

	mu       sync.Mutex
	ids      map[raft.ServerID]string // empty if the last response had none
	querying map[string]bool          // by Raft address
	// unnamed is when a member of release 0.22 last responded. It does not report its server's ID,
	// so any server may be its own.
	unnamed time.Time
	// listening is set while the node is about to bootstrap. It then admits any server, to hear the
	// leader of a cluster that still dials it. It has neither clients nor data yet.
	listening bool
	assumed   map[string]bool // the servers that were admitted for one of these two reasons
}

func newNATSServers() *natsServers {
	return &natsServers{wanted: make(chan struct{}, 1), ids: make(map[raft.ServerID]string), querying: make(map[string]bool), assumed: make(map[string]bool)}
}

// AdmitsServer reports whether the NATS server with this ID may have a route. Unless another member is
// known to run it, it has the members queried in the background. It may be called before [Members.Start].
func (m *Members) AdmitsServer(id string) bool { return m.natsServers.admits(id) }

func (s *natsServers) admits(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if id != "" && s.has(id) {
		return true
	}
	timing.Wake(s.wanted)
	if !s.listening && time.Since(s.unnamed) >= unnamedTime {
		return false
	}
	s.assumed[id] = true
	return true
}

// has reports whether a member has last reported this ID. The caller holds mu.
func (s *natsServers) has(id string) bool {
	return slices.Contains(slices.Collect(maps.Values(s.ids)), id)
}

// takeStrangers returns the assumed servers that have turned out to be no member's, and whether others
// are still in doubt. Without that, clusters that mix during an upgrade would stay mixed after it.
func (s *natsServers) takeStrangers() (strangers []string, inDoubt bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.assumed, func(id string, _ bool) bool { return s.has(id) })
	if !s.listening && !s.has("") && time.Since(s.unnamed) >= unnamedTime {
		strangers = slices.Collect(maps.Keys(s.assumed))
		clear(s.assumed)
	}
	return strangers, len(s.assumed) > 0
}

func (s *natsServers) startListening() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.listening = true
}

// stopListening closes the routes that a node has admitted before its bootstrap or join, apart from those
// of the given servers. It must be called before the node can serve a request.
func (m *Members) stopListening(keep []string) {
	s := m.natsServers
	s.mu.Lock()
	strangers := slices.DeleteFunc(slices.Collect(maps.Keys(s.assumed)), func(id string) bool { return slices.Contains(keep, id) })
	s.listening = false
	clear(s.assumed)
	s.mu.Unlock()
	m.host.CloseRoutesOf(strangers)
}

// HasCluster reports whether the data directory belongs to a cluster.
func (m *Members) HasCluster() bool { return m.consensus.Auth.Self.Get().Cluster != "" }

// AsksForNATSServer reports whether r is a request for [Members.ServeNATSServer].
func AsksForNATSServer(r *http.Request) bool {
	return r.Method == http.MethodGet && r.URL.Path == IdentityPath && r.URL.RawQuery == serverOnly
}

// ServeNATSServer responds with the ID of this node's NATS server. It must not wait until Raft has
// loaded its data, because the leader serves this node's clients over a route in the meantime.
func (m *Members) ServeNATSServer(w http.ResponseWriter, _ *http.Request) {
	errs.WriteJSON(w, http.StatusOK, Introduction{ID: m.options.ID, Cluster: m.consensus.Auth.Self.Get().Cluster, Server: m.host.ServerID()})
}

// followNATSServers queries the members on demand. A silent one does not delay the others.
func (m *Members) followNATSServers(ctx context.Context) {
	s := m.natsServers
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		strangers, inDoubt := s.takeStrangers()
		m.host.CloseRoutesOf(strangers)
		var recheck <-chan time.Time
		if inDoubt {
			recheck = time.After(recheckPeriod)
		}
		select {
		case <-s.wanted:
		case <-recheck:
		case <-ctx.Done():
			return
		}
		members := m.otherServers()
		s.mu.Lock()
		maps.DeleteFunc(s.ids, func(id raft.ServerID, _ string) bool {
			return !slices.ContainsFunc(members, func(member raft.Server) bool { return member.ID == id })
		})
		for _, member := range members {
			for _, at := range addressesOf(member, m.options.Peers) {
				if !s.querying[at] {
					s.querying[at] = true
					wg.Go(func() { m.queryNATSServer(ctx, member.ID, at) })
				}
			}
		}
		s.mu.Unlock()
		timing.Sleep(ctx, serverQueryPause)
	}
}

// queryNATSServer records the server of the member at an address. A server stays in its cluster for
// as long as it runs, so the last response remains valid if there is no new one.
func (m *Members) queryNATSServer(ctx context.Context, member raft.ServerID, at string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var peer Introduction
	err := m.consensus.Peers.Get(ctx, at, IdentityPath+"?"+serverOnly, &peer)
	isMember := err == nil && peer.ID == string(member) && peer.Cluster != "" && peer.Cluster == m.ClusterID()

	s := m.natsServers
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.querying, at)
	if isMember {
		s.record(member, peer)
	}
}

// record notes a member's response. The caller holds mu.
func (s *natsServers) record(member raft.ServerID, peer Introduction) {
	switch {
	case peer.Server != "":
		s.ids[member] = peer.Server
	case peer.Routes != "":
		s.ids[member], s.unnamed = "", time.Now()
	}
}
