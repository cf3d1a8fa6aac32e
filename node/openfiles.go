package node

import (
	"fmt"
	"math"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/httpapi"
)

// The limit of open files is divided between the kinds of connections and the node itself. Each
// connection takes a file, and clients may open any number. But the node must always be able to open
// the next segment of its log.
const (
	leastFiles = 128
	// fileShare: an eighth of the limit each is for HTTP, for unknown connections at the Raft address,
	// and for the node itself.
	fileShare    = 8
	ownFiles     = 64  // least number for the node itself: listeners, log, snapshots, other nodes, certificates
	maxStrangers = 256 // largest number of HTTP connections without watches, and of unknown connections at the Raft address

	segmentBytes = 64 << 20 // size of a segment of the log
	ownSegments  = 8        // number of segments for which ownFiles is enough
	mostClients  = 64 << 10
	mostWatches  = 16 << 10 // watches over HTTP, in addition to the other connections
)

// fileShares has the largest number of open connections of each kind.
type fileShares struct {
	clients int // NATS clients of the embedded broker
	http    int
	raft    int // connections at the Raft address that have not proved to be nodes
}

// streams returns how many HTTP connections may have a watch, so that some are left for other requests.
func (s fileShares) streams() int { return httpapi.Requests(s.http) * 3 / 4 }

// share divides the limit of open files. The error wraps [ErrOpenFiles].
func (c *Config) share(files int) (fileShares, error) {
	segments := 0
	if !c.InMemory { // on disk, the log also has entries from before the snapshot
		segments = int(max(0, min(c.MaxLogBytes/2/segmentBytes*3, math.MaxInt32/4)-ownSegments))
	}
	if need := leastFiles + 2*segments; files < need {
		return fileShares{}, fmt.Errorf("%w: the process may open %d files, but a node needs %d or more; raise the limit (ulimit -n, or systemd's LimitNOFILE); each client uses one file", errs.ErrOpenFiles, files, need)
	}
	s := fileShares{http: min(maxStrangers, files/fileShare), raft: min(maxStrangers, files/fileShare)}
	rest := files - s.http - s.raft - max(ownFiles, files/fileShare) - segments
	// With a high limit HTTP gets more, for watches, but not what MaxClients needs.
	watches := min(mostWatches, max(0, files-fileShare*maxStrangers)/4, max(0, rest-c.MaxClients))
	s.http += watches
	s.clients = min(mostClients, rest-watches)
	return s, nil
}

// checkFiles sets the shares of open files, and checks MaxClients.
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
