package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Messages that Raft logs as warnings or errors, although they are routine or the node logs the
// same event in more detail.
const (
	// Raft logs this at every start of a node that becomes leader. For other elections, the log
	// shows the new leader.
	ordinaryElection = "heartbeat timeout reached, starting election"

	// Raft logs this when it learns from another node that there is a newer leader.
	ordinaryFollower = "peer has newer term, stopping replication"

	// Raft logs this until the node has bootstrapped or joined its cluster. The node itself logs
	// which peers it is waiting for.
	ordinaryWait = "no known peers, aborting election"

	// OrdinaryEnd and unsentResponse are logged when a connection breaks. That is routine if this
	// node closed the connection, as it does on every clean shutdown.
	OrdinaryEnd    = "failed to decode incoming command"
	unsentResponse = "failed to flush response"

	// Raft logs this when a peer is down, along with one of notSent for each request.
	unreachable = "failed to heartbeat to"

	// Raft logs this for a corrupt snapshot, without its name. The node logs the name.
	badChecksum = "CRC checksum failed"
)

// notSent lists the messages about a failed request to another node.
var notSent = []string{
	"failed to appendEntries to", "failed to start pipeline replication to", "failed to pipeline appendEntries", "failed to make requestVote RPC",
}

// RaftLogger returns a logger for Raft and its log store that writes to log.
func RaftLogger(log *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(&raftSink{log})
	return l
}

// raftSink implements [hclog.SinkAdapter]. The attribute "part" of a line is the name of its
// go-hclog logger, or else "raft".
type raftSink struct{ log *slog.Logger }

func (s *raftSink) Accept(name string, level hclog.Level, msg string, args ...any) {
	l, args := editRaftLine(slogLevel(level), msg, args)
	if ctx := context.Background(); s.log.Enabled(ctx, l) {
		s.log.With("part", cmp.Or(name, "raft")).Log(ctx, l, msg, args...)
	}
}

// slogLevel converts a level. Info becomes debug, because Raft logs every vote at that level,
// and an operator needs these lines only to find a problem.
func slogLevel(level hclog.Level) slog.Level {
	switch level {
	case hclog.Error:
		return slog.LevelError
	case hclog.Warn:
		return slog.LevelWarn
	case hclog.Info:
		return slog.LevelDebug
	}
	return slog.LevelDebug - 4
}

// editRaftLine lowers routine lines to debug level and strips data directory IDs from addresses.
// Problems with a peer become warnings rather than errors, because the peer may just be restarting.
func editRaftLine(level slog.Level, msg string, args []any) (slog.Level, []any) {
	request, connection := slices.Contains(notSent, msg), msg == OrdinaryEnd || msg == unsentResponse
	switch {
	case msg == ordinaryElection, msg == ordinaryFollower, msg == ordinaryWait, msg == badChecksum, slices.ContainsFunc(args, loggedByNode),
		slices.Contains(args, any(raft.ErrNothingNewToSnapshot)),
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

// notConnected reports whether a log argument is a dial error.
func notConnected(arg any) bool {
	err, _ := arg.(error)
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "dial"
}

// loggedByNode reports whether a log argument is an error that the node reports itself: an
// interrupted startup, a resignation, or a corrupt snapshot, which Raft keeps trying to read (see
// [Participant.replaceCorrupt]).
func loggedByNode(arg any) bool {
	err, ok := arg.(error)
	return ok && (errors.Is(err, raftstore.ErrCorruptSnapshot) || errors.Is(err, raftstore.ErrStartStopped) || errors.Is(err, errResigned))
}

// closedHere reports whether a log argument is an error from a connection that this node closed.
func closedHere(arg any) bool {
	err, ok := arg.(error)
	return ok && (errors.Is(err, net.ErrClosed) || errors.Is(err, raft.ErrTransportShutdown))
}
