package health

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Path is where a node serves its [Report], on its Raft port.
const Path = "/v1/health"

const (
	calmInterval     = time.Second // between two requests to a peer while nothing is wrong
	maxReportBytes   = 16 << 10
	roundTripSamples = 10 // the shortest of this many is the distance; the others may include load or a handshake
)

// Peer is what a node knows about another member.
type Peer struct {
	ID    string
	Voter bool
	// Report is zero unless the peer has responded to the last request.
	Report
	Unanswered time.Duration // since the first request that is still without a response; 0 if there is none
	Distant    bool          // its round trip is too long for the election timeout
}

// Survey polls the other members for their reports. It never blocks, so a silent peer delays
// nothing.
type Survey struct {
	client          *transport.Client
	relay           *transport.Client // learns from the responses how many connections it may open
	electionTimeout time.Duration
	warn            func(msg string, args ...any)
	requests        sync.WaitGroup

	mu    sync.Mutex
	peers map[string]*polled
}

// polled is the state of the requests to one peer.
type polled struct {
	voter      bool
	report     Report
	busy       bool      // a request is in flight
	asked      time.Time // when the last request started
	unanswered time.Time // when the first request without a response started; zero if there is none
	roundTrips []time.Duration
	distant    bool
}

// NewSurvey returns a Survey that owns client. A shared client's connections could all be busy
// under load. relay is the client for relayed requests. warn logs a warning, and must not block.
func NewSurvey(client, relay *transport.Client, electionTimeout time.Duration, warn func(msg string, args ...any)) *Survey {
	return &Survey{client: client, relay: relay, electionTimeout: electionTimeout, warn: warn, peers: make(map[string]*polled)}
}

// Poll starts the requests that are due, which with urgent is all that are not in flight. It
// forgets all other nodes.
func (s *Survey) Poll(ctx context.Context, cluster string, members []raft.Server, urgent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.peers, func(id string, _ *polled) bool {
		return !slices.ContainsFunc(members, func(m raft.Server) bool { return string(m.ID) == id })
	})
	now := time.Now()
	for _, member := range members {
		p := s.peers[string(member.ID)]
		if p == nil {
			p = new(polled)
			s.peers[string(member.ID)] = p
		}
		p.voter = member.Suffrage == raft.Voter
		if p.busy || !urgent && now.Sub(p.asked) < calmInterval*9/10 { // the caller's ticks are not exact
			continue
		}
		p.busy, p.asked = true, now
		if p.unanswered.IsZero() {
			p.unanswered = now
		}
		s.requests.Go(func() { s.ask(ctx, cluster, member, p) })
	}
}

func (s *Survey) ask(ctx context.Context, cluster string, member raft.Server, p *polled) {
	report, err := s.fetch(ctx, string(member.Address))
	if report.Node != string(member.ID) || report.Cluster != cluster { // another node may have taken over the address
		report = Report{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p.busy, p.report = false, report
	if err == nil {
		p.unanswered = time.Time{}
		s.noteRoundTrip(string(member.ID), p, time.Since(p.asked))
	}
}

// fetch returns the report of the node at address. It fails only if there is no response.
func (s *Survey) fetch(ctx context.Context, address string) (Report, error) {
	ctx, cancel := context.WithTimeout(ctx, Tolerance(s.electionTimeout))
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, Path, nil)
	if err != nil {
		return Report{}, err
	}
	response, err := s.client.Forward(request, address)
	if err != nil {
		return Report{}, err
	}
	defer response.Body.Close()
	s.relay.NoteReserve(address, response.Header)
	body, err := io.ReadAll(io.LimitReader(response.Body, maxReportBytes))
	var report Report
	if err != nil || response.StatusCode != http.StatusOK || json.Unmarshal(body, &report) != nil {
		return Report{}, err
	}
	return report, nil
}

// noteRoundTrip warns once if a peer is too far away. A leader keeps its lease for 0.9 election
// timeouts after a response, and waits up to 0.4 before it sends the next heartbeat, which leaves
// half a timeout for the round trip.
func (s *Survey) noteRoundTrip(id string, p *polled, took time.Duration) {
	p.roundTrips = append(p.roundTrips, took)
	if len(p.roundTrips) < roundTripSamples {
		return
	}
	shortest := slices.Min(p.roundTrips)
	p.roundTrips = p.roundTrips[:0]
	distant := shortest > s.electionTimeout/2
	if distant && !p.distant {
		s.warn("another node is too far away for the election timeout, so leaders may keep changing; raise --election-timeout on every node",
			"member", id, "round_trip", shortest.Round(time.Millisecond), "election_timeout", s.electionTimeout,
			"suggested", (4 * shortest).Round(100*time.Millisecond))
	}
	p.distant = distant
}

// Peers returns what is known now, sorted by ID.
func (s *Survey) Peers() []Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	peers := make([]Peer, 0, len(s.peers))
	for _, id := range slices.Sorted(maps.Keys(s.peers)) {
		p := s.peers[id]
		peer := Peer{ID: id, Voter: p.voter, Distant: p.distant}
		if !p.unanswered.IsZero() {
			peer.Unanswered = time.Since(p.unanswered)
		}
		if peer.Unanswered <= Tolerance(s.electionTimeout)/2 {
			peer.Report = p.report
		}
		peers = append(peers, peer)
	}
	return peers
}

// Close waits for the requests in flight, whose context must have ended, and closes the
// connections.
func (s *Survey) Close() {
	s.requests.Wait()
	s.client.Close()
}
