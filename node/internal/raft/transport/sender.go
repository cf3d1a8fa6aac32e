package transport

import (
	"fmt"
	"net/http"
	"slices"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// clusterHeader holds the cluster ID of the node that sends a request, if it knows one.
const clusterHeader = "Watchcast-Sender-Cluster"

// RejectOtherClusters rejects the HTTP requests from nodes of another cluster, which may still take
// this address for a member's. The paths in open are those on which clusters find each other.
//
// The status is that of a former leader, so a follower keeps a forwarded request for its next one.
func (a *PeerAuth) RejectOtherClusters(next http.Handler, open ...string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		self, sender := a.Self.Get(), r.Header.Get(clusterHeader)
		if sender == "" || self.Cluster == "" || sender == self.Cluster || slices.Contains(open, r.URL.Path) {
			next.ServeHTTP(w, r)
			return
		}
		body, _ := errs.ToHTTP(fmt.Errorf("%w: %s belongs to cluster %s, not to %s; check where its address points", errs.ErrOtherCluster, self.Node, self.Cluster, sender))
		w.Header().Set("Connection", "close") // the sender must not keep one of [Port.Strangers]
		errs.WriteJSON(w, http.StatusMisdirectedRequest, body)
	})
}
