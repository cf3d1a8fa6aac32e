package node

import (
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/watchcast/watchcast/node/internal/access/userdiff"
	"github.com/watchcast/watchcast/node/internal/cluster/clients"
	"github.com/watchcast/watchcast/node/internal/cluster/health"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/cluster/replicas"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/httpapi"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// peerServer serves HTTP requests from other nodes on the Raft port.
type peerServer struct {
	relayed *transport.Relayed
	ready   chan struct{} // closed once handler is set
	handler http.Handler
	close   func() error
}

// listenForPeers accepts requests from other nodes. Nearly all of them wait for [Node.servePeers].
func (n *Node) listenForPeers() {
	countMembers := func() int { return len(n.consensus.Configuration()) }
	p := &n.peers
	p.relayed = transport.NewRelayed(n.consensus.Port, n.config.peerSecrets, n.config.shares.raft, countMembers)
	p.ready = make(chan struct{})
	closing := make(chan struct{})
	early := transport.RejectBrowsers(n.config.peerSecrets.Guard(http.HandlerFunc(n.members.ServeNATSServer)), func(string) bool { return false })
	server := &http.Server{
		Handler: httpapi.BodyInTime(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if membership.AsksForNATSServer(r) {
				early.ServeHTTP(w, r)
				return
			}
			select {
			case <-p.ready:
				p.handler.ServeHTTP(w, r)
				return
			case <-r.Context().Done():
			case <-closing:
			}
			panic(http.ErrAbortHandler) // returning would report success
		})),
		ConnContext:       transport.WithConn,
		ConnState:         p.relayed.ConnState,
		IdleTimeout:       transport.PeerIdle,
		ReadHeaderTimeout: 5 * time.Second,
		ErrorLog:          slog.NewLogLogger(n.log.Handler(), slog.LevelDebug),
	}
	var wg sync.WaitGroup
	wg.Go(func() { server.Serve(n.consensus.Port.HTTP) }) // returns when the server is closed
	p.close = sync.OnceValue(func() error {
		close(closing)
		err := server.Close()
		wg.Wait()
		n.consensus.Peers.Close()
		return err
	})
	n.life.OnClose("peers", p.close) // in case Raft fails to start
}

// servePeers must be called once Raft runs.
func (n *Node) servePeers() {
	if n.consensus.Port == nil {
		return
	}
	p := &n.peers
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+membership.IdentityPath, func(w http.ResponseWriter, r *http.Request) {
		if at := r.URL.Query().Get("copy"); at != "" {
			n.members.NoteCopy(at)
		}
		errs.WriteJSON(w, http.StatusOK, n.members.Introduce())
	})
	mux.HandleFunc("POST "+membership.MeetPath, n.members.ServeMeet)
	mux.HandleFunc("GET "+health.Path, func(w http.ResponseWriter, r *http.Request) {
		transport.LeaveLimit(r.Context())
		p.relayed.Announce(w.Header())
		errs.WriteJSON(w, http.StatusOK, n.health.Report())
	})
	mux.HandleFunc("GET "+userdiff.Path, n.users.Serve)
	mux.HandleFunc("GET "+replicas.DigestPath, n.comparer().ServeDigest)
	mux.HandleFunc("GET "+clients.ReportPath, n.clients.ServeReport)
	n.members.RegisterHTTP(mux, n.members.Apply) // the sender has already chosen the leader, so do not forward
	n.showMux(mux)
	routes := p.relayed.Handler(n.reads.WithWitnessedQueries(n.withKeys(mux, nil)))
	routes = n.consensus.Auth.RejectOtherClusters(routes, membership.IdentityPath, membership.MeetPath)
	p.handler = httpapi.Recovering(transport.RejectBrowsers(n.config.peerSecrets.Guard(routes), n.isRaftAddress), n.log)
	close(p.ready)
	n.life.OnClose("peers", p.close)
}
