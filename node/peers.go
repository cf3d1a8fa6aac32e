package node

import (
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/watchcast/watchcast/node/internal/httpapi"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// peerServer serves HTTP requests of other nodes on the Raft port.
type peerServer struct {
	server *http.Server
	wg     sync.WaitGroup
}

// startPeers starts to serve requests of other nodes.
func (n *Node) startPeers() {
	if n.consensus.Port == nil {
		return
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+membership.IdentityPath, func(w http.ResponseWriter, r *http.Request) {
		if at := r.URL.Query().Get("copy"); at != "" {
			n.members.NoteCopy(at)
		}
		httpapi.WriteJSON(w, http.StatusOK, n.members.Introduce())
	})
	n.members.RegisterHTTP(mux, n.members.CarryOut) // the other node has sent the request to the leader
	s := &peerServer{server: &http.Server{
		Handler:           httpapi.BodyInTime(n.config.peerSecrets.Guard(n.withKeys(mux, nil))),
		IdleTimeout:       transport.PeerIdle,
		ReadHeaderTimeout: 5 * time.Second,
		ErrorLog:          slog.NewLogLogger(n.log.Handler(), slog.LevelDebug),
	}}
	s.wg.Go(func() { s.server.Serve(n.consensus.Port.HTTP) }) // returns when the server is closed
	n.life.OnClose("peers", func() error {
		err := s.server.Close()
		s.wg.Wait()
		n.members.Peers.Close()
		return err
	})
}
