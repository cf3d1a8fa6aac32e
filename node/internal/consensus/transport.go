package consensus

import (
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raftstore"
	"github.com/watchcast/watchcast/node/internal/transport"
)

const transportPool = 3 // idle connections that the transport keeps to each node

// Transport is Raft's transport. It also notes which requests the other nodes accept. If a node
// refuses the log from the first entry on, the transport sends a value to refused; see
// [Participant.sendSnapshot].
type Transport struct {
	*raft.NetworkTransport
	Acks        *Heartbeats
	notices     *commitNotices
	filter      *rpcFilter
	store       *raftstore.Store // has the entries
	logRejected chan<- struct{}
	leads       func(term uint64) bool // whether this node leads in that term now
	members     func() []raft.Server
	address     func() raft.ServerAddress // at which the other nodes dial this one
}

// Consumer implements [raft.Transport].
func (t Transport) Consumer() <-chan raft.RPC { return t.filter.rpcs }

// SetHeartbeatHandler implements [raft.Transport].
func (t Transport) SetHeartbeatHandler(process func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(t.filter.heartbeats(process))
}

// EncodePeer implements [raft.Transport]. Raft puts the address of this node into its messages, and does not
// learn that it has changed since the start.
func (t Transport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	if address == t.LocalAddr() {
		address = t.address()
	}
	return t.NetworkTransport.EncodePeer(id, address)
}

// After each request that a follower does not answer, Raft waits longer before the next one, up to 10 s. A
// follower that is back would get no entries for so long. So the transport reports a failed request only when
// the follower answers again: Raft counts a single failure, and continues after 10 ms. Heartbeats, which Raft
// sends in another goroutine at least twice in an election timeout, show that the follower is back.

// AppendEntries implements [raft.Transport]. Raft uses it for heartbeats, and for entries until the follower
// has caught up.
func (t Transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := t.appendEntries(id, target, args, resp)
	if index, _ := lastEntry(args); err != nil && index != 0 {
		t.awaitResponse(id, args.Term)
	}
	return err
}

// appendEntries sends the entries in chunks. It removes those from args that the follower has not
// stored, because Raft continues after the last entry in args.
func (t Transport) appendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	args.LeaderCommitIndex = t.store.Stored(args.LeaderCommitIndex)
	stored := 0
	for chunk, err := range t.store.Lean.Chunks(args) {
		var answer raft.AppendEntriesResponse
		if err == nil {
			err = t.appendChunk(id, target, chunk, &answer)
		}
		accepted := err == nil && answer.Success
		if !accepted && stored > 0 && answer.Term <= args.Term {
			break // Raft will see the failure when it sends the rest
		}
		*resp = answer
		if !accepted {
			return err
		}
		stored += len(chunk.Entries)
		t.noteAccepted(id, target, chunk)
	}
	args.Entries = args.Entries[:stored]
	return nil
}

func (t Transport) appendChunk(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	t.notices.noteSent(id, args)
	begun := t.Acks.begin()
	err := t.NetworkTransport.AppendEntries(id, target, args, resp)
	if err == nil {
		t.Acks.noteResponse(id, begun)
	}
	if err == nil && resp.Term <= args.Term { // in a higher term the node does not follow this leader
		t.Acks.Note(id, Heartbeat{Term: args.Term, Begun: begun, Heard: time.Now(), LastIndex: resp.LastLog})
		if !resp.Success && args.PrevLogEntry == 0 && len(args.Entries) > 0 {
			select {
			case t.logRejected <- struct{}{}:
			default:
			}
		}
	}
	return err
}

// noteAccepted records that another node has accepted a request.
func (t Transport) noteAccepted(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest) {
	t.Acks.noteStored(id, args)
	t.notices.noteAccepted(id, target, args)
}

// InstallSnapshot implements [raft.Transport].
func (t Transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	err := t.NetworkTransport.InstallSnapshot(id, target, args, resp, data)
	if err != nil {
		if file, ok := data.(io.Closer); ok {
			file.Close() // otherwise the file would take space for as long as the follower is away, even if it is deleted
		}
		t.awaitResponse(id, args.Term)
	}
	return err
}

// awaitResponse waits until a follower answers a heartbeat that is sent after the call. An answer with a later term
// counts, too: Raft learns that this leader is deposed only from its next request for entries. awaitResponse also
// returns when this node need not send anything any more, because it does not lead in this term, or the follower is
// no member.
func (t Transport) awaitResponse(id raft.ServerID, term uint64) {
	called := t.Acks.begin()
	for t.leads(term) && slices.ContainsFunc(t.members(), func(s raft.Server) bool { return s.ID == id }) && !t.Acks.hasResponded(id, called) {
		time.Sleep(LeaderPoll)
	}
}

// RequestVote implements [raft.Transport].
func (t Transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return retryIfClosed(func() error { return t.NetworkTransport.RequestVote(id, target, args, resp) })
}

// RequestPreVote implements [raft.WithPreVote].
func (t Transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return retryIfClosed(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
}

// TimeoutNow implements [raft.Transport].
func (t Transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return retryIfClosed(func() error { return t.NetworkTransport.TimeoutNow(id, target, args, resp) })
}

// retryIfClosed sends a request again if the other node has closed the connection. The transport keeps idle
// connections, and does not notice that a node has closed them, for example because it was restarted. Raft
// itself repeats entries and heartbeats soon, but it asks for a vote only once in an election. Without that vote
// the next election would begin after the election timeout. All these requests may arrive twice.
func retryIfClosed(send func() error) (err error) {
	for range transportPool + 1 { // each attempt takes a connection from the pool, and the last one opens a new one
		if err = send(); !transport.Closed(err) {
			return err
		}
	}
	return err
}

// pipelineBuffer is how many answers fit into Raft's pipeline. Still, no more than two requests are
// under way; see [pipeline].
const pipelineBuffer = 130

// AppendEntriesPipeline implements [raft.Transport].
func (t Transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	raftPipeline, err := t.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	p := &pipeline{AppendPipeline: raftPipeline, transport: t, peer: id, address: target, responses: make(chan raft.AppendFuture, pipelineBuffer), closed: make(chan struct{})}
	go p.forwardResponses()
	return p, nil
}

// pipeline sends entries to a follower in chunks, and notes what the follower accepts. At most two
// requests are under way, as in Raft's own pipeline by default.
//
// WORKAROUND(hashicorp/raft#612): remove the buffer for answers when Raft's pipeline does not block
// without a reader. Raft stops reading answers when a follower refuses an entry or has a later
// term, and may send a few more requests before it notices. In v1.8.0 its own pipeline has no room
// for their answers. The sender then waits forever, the follower never gets another entry, and a
// shutdown never ends.
type pipeline struct {
	raft.AppendPipeline
	transport Transport
	peer      raft.ServerID
	address   raft.ServerAddress
	responses chan raft.AppendFuture // read by Raft
	closed    chan struct{}
	close     sync.Once
	last      raft.AppendFuture // last request that was sent; it may not be answered yet
	timedOut  atomic.Bool       // a request was not answered in time
}

// AppendEntries implements [raft.AppendPipeline]. After each chunk it waits for the answer to the
// one before, which comes or fails within the transport's timeout. Only one goroutine calls it.
//
// Raft handles the answer to each chunk separately, and continues after the last entry that is left
// in args.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (f raft.AppendFuture, err error) {
	if p.timedOut.Load() {
		return nil, raft.ErrPipelineShutdown // Raft closes the pipeline
	}
	args.LeaderCommitIndex = p.transport.store.Stored(args.LeaderCommitIndex)
	sent := 0
	for chunk, err := range p.transport.store.Lean.Chunks(args) {
		if err != nil {
			return nil, err
		}
		p.transport.notices.noteSent(p.peer, chunk)
		if f, err = p.AppendPipeline.AppendEntries(chunk, resp); err != nil {
			return nil, err
		}
		sent += len(chunk.Entries)
		before := p.last
		p.last = f
		if before != nil && (before.Error() != nil || !before.Response().Success) {
			break // Raft closes the pipeline when it gets this answer, or with its next request; see forwardResponses
		}
		resp = new(raft.AppendEntriesResponse)
	}
	args.Entries = args.Entries[:sent]
	return f, nil
}

// forwardResponses passes the answers on to Raft, and notes what the follower has accepted.
//
// It does not pass on a request that timed out. Raft would count that as contact with the follower,
// and a leader without a majority would step down a timeout too late. If the connection breaks
// earlier, Raft has to know, because it then repeats the request at once.
func (p *pipeline) forwardResponses() {
	from := p.AppendPipeline.Consumer()
	for {
		select {
		case f := <-from:
			if f.Response().Term == 0 && time.Since(f.Start()) >= transport.Timeout { // each answer has a term
				p.timedOut.Store(true)
			}
			if p.timedOut.Load() { // the request after it fails at once, with the same error
				continue
			}
			select {
			case p.responses <- f:
			case <-p.closed:
				return
			}
			if f.Response().Success {
				p.transport.noteAccepted(p.peer, p.address, f.Request())
			}
		case <-p.closed:
			return
		}
	}
}

// Consumer implements [raft.AppendPipeline].
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.responses }

// Close implements [raft.AppendPipeline].
func (p *pipeline) Close() error {
	p.close.Do(func() { close(p.closed) })
	return p.AppendPipeline.Close()
}
