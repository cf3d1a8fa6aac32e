package consensus

import (
	"cmp"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

const transportPool = 3 // idle connections that the transport keeps to each node

// Transport wraps Raft's network transport and records which requests each peer accepts. It also
// notices a peer that rejects the log from its first entry; see [rejectedLog].
type Transport struct {
	*raft.NetworkTransport
	links         *heartbeatLinks
	Acks          *Heartbeats
	notices       *commitNotices
	filter        *rpcFilter
	store         *raftstore.Store // supplies the content of entries
	rejectedLog   *rejectedLog
	resigned      *resignation
	leads         func(term uint64) bool // whether this node is currently the leader in that term
	isCandidateIn func(term uint64) bool // whether it is currently a candidate in that term
	mayStand      func() bool            // see [Participant.awaitChecked]
	members       func() []raft.Server
	address       func() raft.ServerAddress // this node's advertised address
	quick         time.Duration             // a request of twice this time leaves room for a heartbeat within the lease
}

// Consumer implements [raft.Transport].
func (t Transport) Consumer() <-chan raft.RPC { return t.filter.rpcs }

// SetHeartbeatHandler implements [raft.Transport].
func (t Transport) SetHeartbeatHandler(process func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(t.filter.heartbeats(process))
}

// EncodePeer implements [raft.Transport]. Raft includes this node's address in its messages, and is
// unaware of changes since startup.
func (t Transport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	if address == t.LocalAddr() {
		address = t.address()
	}
	return t.NetworkTransport.EncodePeer(id, address)
}

// AppendEntries implements [raft.Transport]. Raft uses it for heartbeats, and for entries until the
// follower has caught up.
//
// Raft backs off after each failed request, for up to 10 s, so a follower that reconnects could go
// that long without entries. The transport therefore reports a failure only once the follower
// responds again: Raft counts a single failure and retries after 10 ms. The follower's return is
// detected by heartbeats, which Raft sends from another goroutine at least twice per election
// timeout.
func (t Transport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	err := t.appendEntries(id, target, args, resp)
	if err == nil && !resp.Success && resp.Term <= args.Term && startsWithEmptyState(args) && t.rejectedLog.isStuck(t.filter.raft.Load()) {
		err = t.sendAfterEmptyState(id, target, args, resp)
	}
	if index, _ := lastEntry(args); err != nil && index != 0 {
		t.awaitResponse(id, args.Term)
	}
	return err
}

// appendEntries sends the entries in chunks. It leaves the last chunk that the follower stored in
// args, because Raft continues after the last entry in args, and ignores the others.
func (t Transport) appendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	args.LeaderCommitIndex = t.store.Stored(args.LeaderCommitIndex)
	if args.PrevLogEntry > 0 && len(args.Entries) == raftstore.MaxAppendEntries && t.Acks.storedBy(id, args.Term) == 0 {
		// Raft is still searching for the end of the common log, and would send all these entries
		// with each guess.
		probe := *args
		probe.Entries = nil
		if err := t.appendChunk(id, target, &probe, resp); err != nil || !resp.Success {
			return err
		}
	}
	var stored []*raft.Log
	for chunk, err := range t.requests(id, args, false) {
		var answer raft.AppendEntriesResponse
		if err == nil {
			err = t.appendChunk(id, target, chunk, &answer)
		}
		accepted := err == nil && answer.Success // Success is normally false after an error, but the response may be incomplete
		if !accepted && len(stored) > 0 && answer.Term <= args.Term {
			break // Raft will see the failure when it sends the rest
		}
		*resp = answer
		if !accepted {
			return err
		}
		stored = chunk.Entries
		t.noteAccepted(id, target, chunk)
	}
	args.Entries = stored
	if len(stored) == 0 && args.PrevLogEntry > 0 { // not a heartbeat
		t.replaceStaleEnd(resp.LastLog)
	}
	return nil
}

// replaceStaleEnd appends an entry if a follower that has the whole log reports a later end. A
// snapshot has replaced that follower's log, and until its next entry it neither votes nor finishes
// its recovery; see [raftstore.CoveredLog].
//
// WORKAROUND(hashicorp/raft#697): remove when Raft forgets the end of a log that it deleted for a
// snapshot.
func (t Transport) replaceStaleEnd(followerEnd uint64) {
	if r := t.filter.raft.Load(); r != nil && followerEnd > r.LastIndex() {
		r.Barrier(LeaderPoll) // does not wait for the commit, and times out only if other entries are waiting
	}
}

func (t Transport) appendChunk(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if t.resigned.covers(args.Term) {
		return errResigned
	}
	t.notices.noteSent(id, args, nil)
	begun, sent := t.Acks.begin(), time.Now()
	err := t.send(id, target, args, resp)
	if err == nil {
		t.Acks.noteResponse(id, begun)
	}
	if err == nil && resp.Term <= args.Term { // a node in a higher term does not follow this leader
		k := Heartbeat{Term: args.Term, Begun: begun, Heard: time.Now(), LastIndex: resp.LastLog}
		if k.Heard.Sub(sent) > t.quick/2 { // it may have waited behind only a part of a request
			k.Delayed = k.Heard
		}
		t.Acks.Note(id, k)
		if !resp.Success && args.PrevLogEntry == 0 && len(args.Entries) > 0 {
			timing.Wake(t.rejectedLog.signal)
		}
	}
	return err
}

// send chooses the connection for a request; see [heartbeatLinks].
func (t Transport) send(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if index, _ := lastEntry(args); index == 0 {
		return cmp.Or(t.links.to(id), t.NetworkTransport).AppendEntries(id, target, args, resp)
	}
	err := t.NetworkTransport.AppendEntries(id, target, args, resp)
	t.links.noteResult(id, err)
	return err
}

// noteAccepted records that another node has accepted a request.
func (t Transport) noteAccepted(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest) {
	t.Acks.noteStored(id, args)
	t.notices.noteAccepted(id, target, args)
}

// InstallSnapshot implements [raft.Transport].
func (t Transport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	if t.resigned.covers(args.Term) {
		return errResigned
	}
	err := t.NetworkTransport.InstallSnapshot(id, target, args, resp, data)
	t.links.noteResult(id, err)
	if err != nil {
		if file, ok := data.(io.Closer); ok {
			file.Close() // an open file would occupy disk space until the follower returns, even if it is deleted
		}
		t.awaitResponse(id, args.Term)
	} else if resp.Success {
		t.replaceStaleEnd(args.LastLogIndex + 1) // no response would reveal a stale end at the snapshot's own index
	}
	return err
}

// awaitResponse waits until a follower responds to a heartbeat sent after the call. A response with
// a later term also counts, because Raft learns that this leader is deposed only from its next
// request with entries. awaitResponse also returns once there is nothing left to send: this node is
// no longer the leader in term, or the follower is no longer a member.
func (t Transport) awaitResponse(id raft.ServerID, term uint64) {
	called := t.Acks.begin()
	for t.replicatesTo(id, term) && !t.Acks.hasResponded(id, called) {
		time.Sleep(LeaderPoll)
	}
}

// replicatesTo reports whether this node is the leader in term, and id is a member.
func (t Transport) replicatesTo(id raft.ServerID, term uint64) bool {
	return t.leads(term) && slices.ContainsFunc(t.members(), func(s raft.Server) bool { return s.ID == id })
}

// RequestVote implements [raft.Transport]. A voter with a slow disk may need longer than the
// transport's timeout, so the request is resent while the election lasts. The voter then repeats
// its decision without another write.
func (t Transport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	for end := time.Now().Add(maxElection); ; {
		began := time.Now()
		err := retryIfClosed(func() error { return t.NetworkTransport.RequestVote(id, target, args, resp) })
		if err == nil || time.Since(began) < transport.Timeout || time.Now().After(end) || !t.isCandidateIn(args.Term) {
			return err
		}
	}
}

// RequestPreVote implements [raft.WithPreVote].
func (t Transport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	if !t.mayStand() {
		resp.Term = args.Term // Raft counts the response as a denial
		return nil
	}
	return retryIfClosed(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
}

// TimeoutNow implements [raft.Transport].
func (t Transport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	return retryIfClosed(func() error { return t.NetworkTransport.TimeoutNow(id, target, args, resp) })
}

// retryIfClosed resends a request if the peer had closed the connection. The transport pools idle
// connections and does not notice when a peer closes them, for example by restarting. Raft soon
// retries entries and heartbeats itself, but it requests a vote only once per election, and losing
// that vote can cost an election timeout. All of these requests are idempotent.
func retryIfClosed(send func() error) (err error) {
	for range transportPool + 1 { // each attempt takes a connection from the pool, and the last one opens a new one
		if err = send(); !transport.Closed(err) {
			return err
		}
	}
	return err
}
