package httpapi

import (
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/admin/census"
)

const (
	maxClaim   = 256    // bytes of a header that an idle connection keeps in memory
	maxSenders = 20_000 // per sample; the traffic of further ones is counted by address and user only
)

// meter attributes traffic to clients. It counts by request, because a proxy sends many clients'
// requests over one connection. Outside a sample, requests take no lock.
type meter struct {
	conns   sync.Map // the open *limitedConn, as keys
	watches sync.Map // *sender by *fanout.Watcher

	sampling atomic.Int32
	mu       sync.Mutex
	tallies  []*census.Tally // of the samples in progress
}

// sender is who sent a request.
type sender struct{ address, user, agent, author string }

func (s *Server) senderOf(r *http.Request) *sender {
	from := &sender{address: r.RemoteAddr, agent: truncateClaim(r.UserAgent()), author: truncateClaim(r.Header.Get("Watch-Author"))}
	if name, _, ok := r.BasicAuth(); ok {
		if user := s.options.Users.Find(name); user != nil { // any other name may be a password
			from.user = user.Name
		}
	}
	return from
}

func truncateClaim(header string) string {
	if len(header) > maxClaim {
		return strings.Clone(header[:maxClaim])
	}
	return header
}

func (s *sender) identity() census.Identity {
	name := s.agent
	if strings.HasPrefix(name, "Mozilla/") {
		name = "browser"
	}
	if !strings.Contains(name, " on ") { // a client such as curl may reveal its host only in the author
		name = strings.TrimSpace(name + " " + s.author)
	}
	host, _, _ := net.SplitHostPort(s.address)
	return census.Identity{Via: "HTTP", Address: host, User: s.user, Name: name}
}

// countRequests counts all requests, including those that next rejects.
func (s *Server) countRequests(next http.Handler) http.Handler {
	m := &s.limit.meter
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _ := r.Context().Value(connKey{}).(*limitedConn)
		if conn == nil {
			next.ServeHTTP(w, r)
			return
		}
		from := s.senderOf(r)
		previous := conn.sender.Swap(from)
		m.count(previous, 0, 0, conn.sent.Swap(0)) // the end of a response is sent after its handler has returned
		m.count(from, 1, 0, 0)
		next.ServeHTTP(w, r)
		m.settle(conn, from)
	})
}

// settle attributes a connection's bytes since the last call to a sender.
func (m *meter) settle(conn *limitedConn, from *sender) {
	m.count(from, 0, conn.received.Swap(0), conn.sent.Swap(0))
}

func (m *meter) count(from *sender, requests, in, out int64) {
	if m.sampling.Load() == 0 || from == nil || requests+in+out == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.tallies {
		id := from.identity()
		if len(*t) >= maxSenders && (*t)[id] == nil {
			id.Name = ""
		}
		client := t.Of(id)
		client.Requests += float64(requests)
		client.BytesIn += float64(in)
		client.BytesOut += float64(out)
	}
}

func (m *meter) settleAll() {
	for key := range m.conns.Range {
		conn := key.(*limitedConn)
		m.settle(conn, conn.sender.Load())
	}
}

// Sample calls wait, and adds the traffic during that call and the connections after it to t.
func (s *Server) Sample(t census.Tally, wait func()) {
	m := &s.limit.meter
	m.settleAll() // earlier bytes are not part of this sample
	m.mu.Lock()
	m.tallies = append(m.tallies, &t)
	m.mu.Unlock()
	m.sampling.Add(1)

	wait()

	m.settleAll()
	m.sampling.Add(-1)
	m.mu.Lock()
	m.tallies = slices.DeleteFunc(m.tallies, func(other *census.Tally) bool { return other == &t })
	m.mu.Unlock()
	for key := range m.conns.Range {
		conn := key.(*limitedConn)
		from := conn.sender.Load()
		if from == nil {
			from = &sender{address: conn.RemoteAddr().String()}
		}
		t.Of(from.identity()).Connections++
	}
}

// TrackWatches returns a function that includes a request's watcher in [Server.VisitWatches], until
// forget is called. It may outlive the request.
func (s *Server) TrackWatches(r *http.Request) func(*fanout.Watcher) (forget func()) {
	from, watches := s.senderOf(r), &s.limit.meter.watches
	return func(w *fanout.Watcher) func() {
		watches.Store(w, from)
		return func() { watches.Delete(w) }
	}
}

// VisitWatches visits the running watches.
func (s *Server) VisitWatches(visit func(census.Identity, *fanout.Watcher)) {
	for w, from := range s.limit.meter.watches.Range {
		visit(from.(*sender).identity(), w.(*fanout.Watcher))
	}
}
