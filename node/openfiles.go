package node

import (
	"fmt"
	"math"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/httpapi"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// The open-file limit is divided among the kinds of connections and the node itself. Each
// connection uses a file descriptor, and clients may open any number, but the node must always be
// able to open its next log segment.
const (
	minFiles = 128
	// HTTP, unauthenticated connections to the Raft port, and the node itself each get an eighth of
	// the limit.
	fileShare    = 8
	ownFiles     = 64  // minimum for the node itself: listeners, log, snapshots, peers, certificates
	maxAnonymous = 256 // cap on HTTP connections without watches, and on unauthenticated Raft connections
	maxReserved  = 512 // further Raft connections for the followers' bursts

	segmentBytes   = 64 << 20 // size of a log segment
	ownSegments    = 8        // segments that ownFiles already covers
	maxClients     = 64 << 10
	maxHTTPWatches = 16 << 10 // HTTP watches, in addition to the other connections
)

// fileShares holds the maximum number of open connections of each kind.
type fileShares struct {
	clients int // clients of the embedded NATS server
	http    int
	raft    transport.Budget
}

// streams returns how many HTTP connections may serve a watch. The rest are reserved for other
// requests.
func (s fileShares) streams() int { return httpapi.Requests(s.http) * 3 / 4 }

// fewFiles reports whether a higher open-file limit would allow more HTTP watches.
func (s fileShares) fewFiles() bool { return s.http < maxAnonymous+maxHTTPWatches }

// share divides the open-file limit. The error wraps [ErrOpenFiles].
func (c *Config) share(files int) (fileShares, error) {
	segments := 0
	if !c.InMemory { // on disk, the log also keeps entries from before the snapshot
		segments = int(max(0, min(c.MaxLogBytes/2/segmentBytes*3, math.MaxInt32/4)-ownSegments))
	}
	if need := minFiles + 2*segments; files < need {
		return fileShares{}, fmt.Errorf("%w: the process may open %d files, but a node needs %d or more; raise the limit (ulimit -n, or systemd's LimitNOFILE); each client uses one file", errs.ErrOpenFiles, files, need)
	}
	s := fileShares{http: min(maxAnonymous, files/fileShare), raft: transport.Budget{Strangers: min(maxAnonymous, files/fileShare)}}
	rest := files - s.http - s.raft.Strangers - max(ownFiles, files/fileShare) - segments
	// A high limit gives HTTP more connections for watches, but never at the expense of MaxClients.
	watches := min(maxHTTPWatches, max(0, files-fileShare*maxAnonymous)/4, max(0, rest-c.MaxClients))
	s.http += watches
	// These come out of the node's own eighth, like the connections that it would open as a
	// follower.
	relayed := min(transport.MaxRelayed, max(0, files/fileShare-ownFiles)/2)
	s.raft.Reserved = min(maxReserved, relayed/2)
	s.raft.Relayed = relayed - s.raft.Reserved
	s.clients = min(maxClients, rest-watches)
	return s, nil
}

// checkFiles divides the open-file limit, and checks MaxClients against it.
func (c *Config) checkFiles() error {
	if c.MaxClients < 0 {
		return errs.BadConfig("%s is %d; use 1 or more", errs.Field("MaxClients"), c.MaxClients)
	}
	if c.MaxClients > 0 && c.NATSURL != "" {
		return errs.BadConfig("%s applies only to the embedded NATS server, and %s selects external NATS; omit it", errs.Field("MaxClients"), errs.Field("NATSURL"))
	}
	files := c.tuning.OpenFiles
	if files == 0 {
		files = openFiles()
	}
	var err error
	if c.shares, err = c.share(files); err != nil {
		return err
	}
	if c.MaxClients > c.shares.clients {
		return errs.BadConfig("%s is %d, but %d open files allow only %d; lower it, or raise the limit (ulimit -n, or systemd's LimitNOFILE)", errs.Field("MaxClients"), c.MaxClients, files, c.shares.clients)
	}
	if c.MaxClients > 0 {
		c.shares.clients = c.MaxClients
	}
	return nil
}
