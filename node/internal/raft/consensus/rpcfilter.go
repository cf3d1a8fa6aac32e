package consensus

import (
	"io"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// rpcFilter passes peer requests from the transport to Raft, in order. It handles cases that Raft
// does not check:
//
//   - a commit index beyond the request's entries; see [boundCommit];
//   - entries that this node has already compacted; see [rpcFilter.skipCompacted];
//   - entries that follow a snapshot; see [raftstore.CoveredLog.AdjustPrevTerm];
//   - a long run of entries that the leader does not have; see [rpcFilter.speedUpBacktracking];
//   - a snapshot that this node does not need; see [rpcFilter.alreadyHas];
//   - a snapshot whose sender stalls, or that this node cannot load; see [rpcFilter.install];
//   - a pre-vote for an election that has just started; see [rpcFilter.preVote];
//   - a candidate that became a voter while this node was down; see [rpcFilter.substituteVoterID];
//   - writes after the data directory is gone; see [Participant.SetDataLost];
//   - a corrupt snapshot, which Raft would store before reading it, and then use at the next start.
//
// Heartbeats have none of these problems and do not wait for other requests; see
// [rpcFilter.heartbeats].
type rpcFilter struct {
	layer       *transport.Layer
	logs        *raftstore.CoveredLog
	raft        atomic.Pointer[raft.Raft] // nil while Raft starts
	firstCommit atomic.Uint64             // see [Participant.FirstCommit]
	stand       func()                    // starts an election immediately
	justVotedIn func(term uint64) bool
	staged      func() (revision uint64, ok bool)
	dataLost    func() bool
	rpcs        chan raft.RPC // read by Raft
	done        chan struct{}
	end         sync.Once // closes done
	wg          sync.WaitGroup
	rejected    struct{ term, index uint64 } // where the leader of a term started to back up; used only by run
	disputed    uint64                       // an applied index that a leader has contradicted; likewise
}

func newRPCFilter(layer *transport.Layer, logs *raftstore.CoveredLog, from <-chan raft.RPC) *rpcFilter {
	f := &rpcFilter{layer: layer, logs: logs, dataLost: func() bool { return false }, rpcs: make(chan raft.RPC), done: make(chan struct{})}
	f.wg.Go(func() { f.run(from) })
	return f
}

// stop releases all calls that are waiting for Raft. It must be called once Raft has shut down and
// no longer reads requests.
func (f *rpcFilter) stop() { f.end.Do(func() { close(f.done) }) }

// Close implements [io.Closer]. The transport must be closed first.
func (f *rpcFilter) Close() error {
	f.stop()
	f.wg.Wait()
	return nil
}

func (f *rpcFilter) run(from <-chan raft.RPC) {
	for {
		select {
		case rpc := <-from:
			if !f.handle(rpc) {
				return
			}
		case <-f.done:
			return
		}
	}
}

// handle passes a request to Raft, or responds to it directly. It returns false if Raft has shut
// down, or is about to.
func (f *rpcFilter) handle(rpc raft.RPC) bool {
	if f.dataLost() && f.rejectWrites(rpc) {
		return true
	}
	switch request := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		f.firstCommit.CompareAndSwap(0, request.LeaderCommitIndex)
		boundCommit(request)
		f.skipCompacted(request)
		f.logs.AdjustPrevTerm(request)
		if r := f.raft.Load(); r != nil && request.PrevLogEntry < r.LastIndex() {
			return f.forwardAndEdit(rpc, func(response any) { f.speedUpBacktracking(r, request, response) })
		}
	case *raft.InstallSnapshotRequest:
		if f.alreadyHas(request) {
			f.wg.Go(func() { f.discard(rpc, request) }) // ends when its connection is closed
			return true
		}
		leader := string(request.ID)
		// Raft reads snapshots in its main loop without a timeout, so a paused or partitioned
		// leader would keep this node from voting or following another leader.
		rpc.Reader = fsm.Checked(stall.NewReader(rpc.Reader, f.layer.SnapshotStall, func() { f.layer.Disconnect(leader) }))
		return f.install(rpc, request)
	case *raft.RequestVoteRequest:
		f.substituteVoterID(&request.RPCHeader, request.LastLogIndex, request.LastLogTerm)
		if request.LeadershipTransfer {
			return f.vote(rpc, request)
		}
	case *raft.RequestPreVoteRequest:
		f.substituteVoterID(&request.RPCHeader, request.LastLogIndex, request.LastLogTerm)
		return f.preVote(rpc, request)
	}
	return f.forward(rpc)
}

// install forwards a snapshot. If Raft installs it, the log learns which end Raft remembers. If
// Raft stores it but cannot load it, it is removed, as if the transfer had failed. If that fails
// too, the node stops, and no further request may reach Raft.
func (f *rpcFilter) install(rpc raft.RPC, request *raft.InstallSnapshotRequest) bool {
	var err error
	return f.forwardAndEdit(rpc, func(answer any) {
		response, ok := answer.(*raft.InstallSnapshotResponse)
		switch r := f.raft.Load(); {
		case r == nil || !ok || r.State() == raft.Shutdown: // the next start loads a stored snapshot
		case response.Success:
			f.logs.SetStaleEnd(lastOf(r, "last_log"))
		default:
			err = f.logs.DiscardUnloaded(request.LastLogIndex, request.LastLogTerm)
		}
	}) && err == nil
}

// skipCompacted makes a request that starts inside this node's snapshot start at its end. A leader
// resends such entries if their acknowledgement was lost. Raft would reject them, because it cannot
// find the previous entry, and the leader would back up to its own snapshot. If that is older,
// [rpcFilter.alreadyHas] skips it, and the same entries are rejected again.
//
// This is safe only if the snapshot is committed, because every later leader then has the same
// entries. A backup that was restored without a quorum is not. Raft still rejects a request from an
// earlier term.
//
// WORKAROUND(hashicorp/raft): remove when Raft accepts a request whose previous entry is inside its
// snapshot.
func (f *rpcFilter) skipCompacted(request *raft.AppendEntriesRequest) {
	r := f.raft.Load()
	if r == nil || request.PrevLogEntry >= f.committed(r) { // implied by the checks below, but much cheaper
		return
	}
	index, term := lastOf(r, "last_snapshot")
	if index <= request.PrevLogEntry || index > f.committed(r) {
		return
	}
	if end, endTerm := lastEntry(request); end < index && endTerm > term {
		f.dispute(r, request)
		return // the leader lacks committed entries, as after a rolled-back disk, and this node must not count toward its quorum
	}
	var rest []*raft.Log
	if covered := index - request.PrevLogEntry; covered <= uint64(len(request.Entries)) {
		if request.Entries[covered-1].Term != term {
			f.dispute(r, request)
		}
		term, rest = request.Entries[covered-1].Term, request.Entries[covered:] // Raft compares the term with the snapshot's
	}
	request.PrevLogEntry, request.PrevLogTerm, request.Entries = index, term, rest
}

// committed returns the last index that this node knows to be committed. Raft's commit index starts
// at 0 and ignores snapshots, but whatever Raft has applied is committed too, unless it is staged.
// Otherwise a restarted node would let an older snapshot replace its own, and forget the entries
// that it has acknowledged since.
func (f *rpcFilter) committed(r *raft.Raft) uint64 {
	applied := r.AppliedIndex() // read first, because a backup is staged before it counts as applied
	if _, staged := f.staged(); staged || applied == f.disputed {
		return r.CommitIndex()
	}
	return max(applied, r.CommitIndex())
}

// dispute is called for a request that contradicts this node's snapshot. Unless its sender is
// deposed, the other nodes have lost committed entries, and a restarted node can rejoin them only
// by accepting their snapshot.
func (f *rpcFilter) dispute(r *raft.Raft, request *raft.AppendEntriesRequest) {
	if request.Term >= r.CurrentTerm() {
		f.disputed = r.AppliedIndex()
	}
}

// speedUpBacktracking edits the response to a request that starts inside this node's log. The
// leader backs up one entry per rejection, or to the LastLog of the response, so
// speedUpBacktracking lowers that, to double the distance each time. The leader then resends at
// most as many entries as it has skipped. If it no longer has them, it sends a snapshot; see
// [rpcFilter.alreadyHas].
//
// It must not pass an entry that a snapshot has replaced or may replace, because this node would
// reject that and all before it. If the leader is already below the snapshot, this node has
// restored a backup without a quorum, and nothing is left to find.
//
// WORKAROUND(hashicorp/raft): remove when a rejection names the first conflicting entry.
func (f *rpcFilter) speedUpBacktracking(r *raft.Raft, request *raft.AppendEntriesRequest, answer any) {
	response, ok := answer.(*raft.AppendEntriesResponse)
	if !ok || !response.NoRetryBackoff { // set only if the previous entry differs or is missing
		return
	}
	previous := request.PrevLogEntry
	if f.rejected.term != request.Term || f.rejected.index < previous {
		f.rejected.term, f.rejected.index = request.Term, previous
	}
	floor := uint64(1)
	if snapshot, _ := lastOf(r, "last_snapshot"); snapshot <= previous {
		floor = max(floor, snapshot, r.CommitIndex())
	}
	if floor < previous { // the leader also keeps its next index between 1 and previous, whatever LastLog is
		response.LastLog = min(response.LastLog, previous-min(f.rejected.index-previous+1, previous-floor))
	}
}

// substituteVoterID lets Raft consider a candidate whose log is newer than this node's, and may
// therefore hold a later membership. Section 4.1 of the Raft dissertation requires that vote, but
// Raft rejects any ID that is not a voter's in its own configuration, so this substitutes one that
// is. Raft still decides, and stores the vote under the candidate's address.
//
// The handshake has already rejected other clusters. A removed node gains nothing, because each of
// its quorums includes a node whose log is newer than its own.
//
// WORKAROUND(hashicorp/raft): remove when Raft grants such votes. TestRaftStoresAVoteByAddress pins
// what this relies on.
func (f *rpcFilter) substituteVoterID(candidate *raft.RPCHeader, lastIndex, lastTerm uint64) {
	r := f.raft.Load()
	if r == nil {
		return
	}
	if _, leader := r.LeaderWithID(); leader != "" {
		return
	}
	for _, what := range []string{"last_log", "last_snapshot"} {
		if index, term := lastOf(r, what); term > lastTerm || term == lastTerm && index >= lastIndex {
			return
		}
	}
	servers := r.GetConfiguration().Configuration().Servers
	if i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter }); i >= 0 {
		candidate.ID = []byte(servers[i].ID)
	}
}

// vote forwards the vote request of a candidate that skipped the election timeout. If the candidate
// lacks entries that this node has, it cannot win, so this node stands for election instead. The
// exception is when Raft still has a leader afterwards, which means that it ignored the request,
// for example because the candidate is no longer a member.
func (f *rpcFilter) vote(rpc raft.RPC, request *raft.RequestVoteRequest) bool {
	if !f.forwardAndWait(rpc) {
		return false
	}
	r := f.raft.Load()
	if r == nil {
		return true
	}
	_, leader := r.LeaderWithID()
	index, term := lastOf(r, "last_log")
	if leader == "" && (term > request.LastLogTerm || term == request.LastLogTerm && index > request.LastLogIndex) {
		f.stand()
	}
	return true
}

// preVote forwards a pre-vote request, but denies it if this node has just voted in that term. Raft
// would grant it, and with slow disks the rival then splits the vote, because its request has been
// waiting for the candidate's writes. A later request is granted, since a node that has missed the
// election learns of the term in no other way.
func (f *rpcFilter) preVote(rpc raft.RPC, request *raft.RequestPreVoteRequest) bool {
	return f.forwardAndEdit(rpc, func(answer any) {
		if response, ok := answer.(*raft.RequestPreVoteResponse); ok && f.justVotedIn(request.Term) {
			response.Granted = false
		}
	})
}

// forward passes a request to Raft. It returns false if Raft has shut down.
func (f *rpcFilter) forward(rpc raft.RPC) bool {
	select {
	case f.rpcs <- rpc:
		return true
	case <-f.done:
		return false
	}
}

// heartbeats wraps process, Raft's fast path for heartbeats, which runs on the connection's
// goroutine so that heartbeats do not wait for the disk. A heartbeat that changes the term or state
// must go through Raft's main loop instead, because that loop assumes that nothing else changes
// them. Otherwise a candidate could become leader in another leader's term, or a follower could
// revert to an earlier term.
//
// WORKAROUND(hashicorp/raft#695): remove when Raft does this itself.
func (f *rpcFilter) heartbeats(process func(raft.RPC)) func(raft.RPC) {
	return func(rpc raft.RPC) {
		r, request := f.raft.Load(), rpc.Command.(*raft.AppendEntriesRequest)
		if r != nil && r.State() == raft.Follower && request.Term <= r.CurrentTerm() {
			process(rpc)
			return
		}
		f.forward(rpc)
	}
}

// forwardAndWait passes a request to Raft and waits for the response, so that the next request is
// checked against the resulting log.
func (f *rpcFilter) forwardAndWait(rpc raft.RPC) bool { return f.forwardAndEdit(rpc, func(any) {}) }

// forwardAndEdit is like [rpcFilter.forwardAndWait], and lets edit change the response.
func (f *rpcFilter) forwardAndEdit(rpc raft.RPC, edit func(response any)) bool {
	to, answer := rpc.RespChan, make(chan raft.RPCResponse, 1)
	rpc.RespChan = answer
	if !f.forward(rpc) {
		return false
	}
	select {
	case a := <-answer:
		edit(a.Response)
		to <- a // does not block, because the channel has a buffer
		return true
	case <-f.done:
		return false
	}
}

// boundCommit caps the leader's commit index at the last entry that the follower shares with the
// leader after this request. Raft caps it only at the end of the follower's own log, whose later
// entries may be uncommitted leftovers from an earlier term. After a snapshot has replaced the log,
// they may not even exist; see [raftstore.CoveredLog].
//
// A leader sends such an index if an entry is committed between reading the end of its log and
// reading its commit index.
func boundCommit(r *raft.AppendEntriesRequest) {
	r.LeaderCommitIndex = min(r.LeaderCommitIndex, r.PrevLogEntry+uint64(len(r.Entries)))
}

// alreadyHas reports whether this node already has the state in a snapshot from its leader. That
// happens when a snapshot was delayed in the network, the leader resent it over another connection,
// and this node has moved on. It also happens when [rpcFilter.speedUpBacktracking] has passed the
// start of the leader's log. Raft would revert to the snapshot and delete its log, including
// acknowledged entries.
//
// This node has the state if the same snapshot is the last one that it installed, although Raft's
// commit index may still be lower, or if its log continues to the snapshot's last entry. It also
// has the state if the snapshot ends at or below [rpcFilter.committed], because committed entries
// are identical on all nodes. That argument fails in two cases, in which the node lacks committed
// entries:
//
//   - It has a snapshot that ends above that index. This is a backup that it restored without a
//     quorum, and that replaced committed entries.
//   - A snapshot rolled it back, and it has not yet reapplied that many entries.
//
// A request from a different term always goes to Raft, which must adopt the term or reject the
// request.
func (f *rpcFilter) alreadyHas(request *raft.InstallSnapshotRequest) bool {
	r := f.raft.Load()
	if r == nil || request.Term != r.CurrentTerm() {
		return false
	}
	index, term := lastOf(r, "last_snapshot")
	same := index == request.LastLogIndex && term == request.LastLogTerm
	if same || max(index, request.LastLogIndex) <= min(f.committed(r), r.AppliedIndex()) {
		return true
	}
	// At or below this node's own snapshot, a matching entry proves nothing about the state, which
	// may be a restored backup. Raft deletes the log with such a restore, so the lookup would also
	// fail.
	var own raft.Log // only a stored entry counts: CoveredLog also synthesizes one for a snapshot that Raft failed to load
	return index < request.LastLogIndex && f.logs.LogStore.GetLog(request.LastLogIndex, &own) == nil && own.Term == request.LastLogTerm
}

// lastOf returns the index and term of Raft's last log entry ("last_log") or of its most recent
// snapshot ("last_snapshot"), whether received, restored or taken.
func lastOf(r *raft.Raft, what string) (index, term uint64) {
	stats := r.Stats()
	for key, value := range map[string]*uint64{"_index": &index, "_term": &term} {
		*value, _ = strconv.ParseUint(stats[what+key], 10, 64) // Raft formats it as a number
	}
	return index, term
}

// discard drains a snapshot, because the next request uses the same connection, and then responds.
func (f *rpcFilter) discard(rpc raft.RPC, request *raft.InstallSnapshotRequest) {
	_, err := io.Copy(io.Discard, rpc.Reader)
	rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: request.RPCHeader, Term: request.Term, Success: err == nil}, err)
}
