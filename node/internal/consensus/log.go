package consensus

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/node/internal/raftstore"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Messages that Raft logs as warnings or errors. They are ordinary, or the node logs the same with
// more detail.
const (
	// Raft logs this at every start of a node that becomes leader. After other elections the log
	// shows the new leader.
	ordinaryElection = "heartbeat timeout reached, starting election"

	// Raft logs this when it learns from another node that there is a newer leader.
	ordinaryFollower = "peer has newer term, stopping replication"

	// Raft logs this until the node has founded or joined its cluster. The node itself logs which
	// nodes it waits for.
	ordinaryWait = "no known peers, aborting election"

	// OrdinaryEnd and unsentResponse are logged when a connection breaks. That is ordinary if this node has closed the
	// connection, as it does at every clean stop.
	OrdinaryEnd    = "failed to decode incoming command"
	unsentResponse = "failed to flush response"

	// Of a node that does not run, Raft logs this, and one of notSent for each request.
	unreachable = "failed to heartbeat to"

	// Raft logs this for a damaged snapshot, without its name. The node logs the name.
	badChecksum = "CRC checksum failed"
)

// notSent are messages about a request to another node.
var notSent = []string{
	"failed to appendEntries to", "failed to start pipeline replication to", "failed to pipeline appendEntries", "failed to make requestVote RPC",
}

// RaftLogger returns a logger for Raft and its log store that writes to log.
func RaftLogger(log *slog.Logger) hclog.Logger {
	return logging.Hclog(log, "raft", editRaftLine)
}

// editRaftLine lowers the level of ordinary lines to debug, and removes the data directories from
// addresses. What is about another node is a warning, not an error: that node may be restarting.
func editRaftLine(level slog.Level, msg string, args []any) (slog.Level, []any) {
	request, connection := slices.Contains(notSent, msg), msg == OrdinaryEnd || msg == unsentResponse
	switch {
	case msg == ordinaryElection, msg == ordinaryFollower, msg == ordinaryWait, msg == badChecksum, slices.ContainsFunc(args, loggedByNode),
		connection && slices.ContainsFunc(args, closedHere), request && slices.ContainsFunc(args, notConnected):
		level = slog.LevelDebug
	case request, connection, msg == unreachable:
		level = min(level, slog.LevelWarn)
	}
	args = slices.Clone(args)
	for i, arg := range args {
		switch a := arg.(type) {
		case raft.ServerAddress:
			args[i], _ = transport.CutAddress(a)
		case hclog.Format:
			args[i] = fmt.Sprintf(fmt.Sprint(a[0]), a[1:]...)
		case raft.Server:
			args[i] = transport.HostPorts([]raft.Server{a})[0]
		}
	}
	return level, args
}

// notConnected reports whether an argument of a log line is the error of a connection that could not be made.
func notConnected(arg any) bool {
	err, _ := arg.(error)
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "dial"
}

// loggedByNode reports whether an argument of a log line is an error that the node itself reports.
// It is a damaged snapshot, which Raft tries to read again and again (see
// [Participant.replaceCorrupt]), or a start that was stopped.
func loggedByNode(arg any) bool {
	err, ok := arg.(error)
	return ok && (errors.Is(err, raftstore.ErrCorruptSnapshot) || errors.Is(err, raftstore.ErrStartStopped))
}

// closedHere reports whether an argument of a log line is the error of a connection that this node
// has closed.
func closedHere(arg any) bool {
	err, ok := arg.(error)
	return ok && (errors.Is(err, net.ErrClosed) || errors.Is(err, raft.ErrTransportShutdown))
}
