package consensus

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// pipelineBuffer is how many responses Raft's pipeline can buffer. Far fewer requests are in
// flight; see [pipeline].
const pipelineBuffer = 130

// AppendEntriesPipeline implements [raft.Transport].
func (t Transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	raftPipeline, err := t.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	p := &pipeline{
		AppendPipeline: raftPipeline,
		transport:      t,
		peer:           id,
		address:        target,
		responses:      make(chan raft.AppendFuture, pipelineBuffer),
		closed:         make(chan struct{}),
	}
	go p.forwardResponses()
	return p, nil
}

// pipeline sends entries to a follower in chunks and records what it accepts. At most two requests
// are in flight, which is also Raft's default, and at most one commit notice for each. The
// deadlines in package transport rely on that.
//
// WORKAROUND(hashicorp/raft#612): remove the response buffer when Raft's pipeline no longer blocks
// without a reader. Raft stops reading responses when a follower rejects an entry or has a later
// term, but may send a few more requests before it notices. In v1.7.3 its pipeline has no room for
// their responses, so the sender blocks forever, the follower never gets another entry, and
// shutdown hangs.
type pipeline struct {
	raft.AppendPipeline
	transport Transport
	peer      raft.ServerID
	address   raft.ServerAddress
	responses chan raft.AppendFuture // read by Raft
	closed    chan struct{}
	close     sync.Once
	last      raft.AppendFuture // last request sent; its response may be pending
	timedOut  atomic.Bool       // a request has timed out

	sending sync.Mutex                // held while a request is written
	notice  raft.AppendEntriesRequest // continues the last request
}

// AppendEntries implements [raft.AppendPipeline]. After sending each chunk, it waits for the
// previous chunk's response, which arrives or fails within the transport's timeout. Only one
// goroutine calls it.
//
// Raft handles each chunk's response separately, and continues after the last entry left in args.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (f raft.AppendFuture, err error) {
	if p.ended(args.Term) {
		return nil, raft.ErrPipelineShutdown // Raft closes the pipeline
	}
	args.LeaderCommitIndex = p.transport.store.Stored(args.LeaderCommitIndex)
	var sent []*raft.Log
	for chunk, err := range p.transport.requests(p.peer, args, true) {
		if err != nil {
			return nil, err
		}
		if f, err = p.send(chunk, resp); err != nil {
			return nil, err
		}
		sent = chunk.Entries
		before := p.last
		p.last = f
		// Error waits for the response. After a failure, Success is also false.
		if before != nil && (before.Error() != nil || !before.Response().Success) {
			break // Raft closes the pipeline on this response, or on its next request; see forwardResponses
		}
		resp = new(raft.AppendEntriesResponse)
	}
	args.Entries = sent
	return f, nil
}

// ended reports whether the pipeline must send nothing more in term.
func (p *pipeline) ended(term uint64) bool {
	return p.timedOut.Load() || p.transport.resigned.covers(term)
}

func (p *pipeline) send(r *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	p.sending.Lock()
	defer p.sending.Unlock()
	p.notice = noticeAfter(r)
	p.transport.notices.noteSent(p.peer, r, p.announce)
	return p.AppendPipeline.AppendEntries(r, resp)
}

// announce sends a commit index behind the requests in flight, as Raft itself would after its
// CommitTimeout. Raft also handles the response.
func (p *pipeline) announce(committed uint64) {
	p.sending.Lock()
	defer p.sending.Unlock()
	if notice := p.notice; !p.ended(notice.Term) {
		notice.LeaderCommitIndex = committed
		_, _ = p.AppendPipeline.AppendEntries(&notice, new(raft.AppendEntriesResponse)) // if this fails, so does Raft's next request
	}
}

// forwardResponses passes responses to Raft and records what the follower accepted.
//
// It drops requests that timed out. Raft would count them as contact with the follower, so a leader
// without a quorum would step down one timeout too late. A connection that breaks earlier is
// reported, because Raft then retries immediately.
func (p *pipeline) forwardResponses() {
	from := p.AppendPipeline.Consumer()
	for {
		select {
		case f := <-from:
			if f.Response().Term == 0 && time.Since(f.Start()) >= transport.Timeout { // a real response always has a term
				p.timedOut.Store(true)
			}
			if p.timedOut.Load() { // the following request fails immediately with the same error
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
	err := p.AppendPipeline.Close()
	p.transport.hurryRestore()
	return err
}

// hurryRestore appends an entry while a restored backup awaits its commit. Raft leaves a pipeline
// when it finds that the backup has replaced the log, and then sends the snapshot only at the next
// entry or after its CommitTimeout.
//
// WORKAROUND(hashicorp/raft): remove when Raft replicates immediately after it leaves a pipeline.
func (t Transport) hurryRestore() {
	if r := t.filter.raft.Load(); r != nil {
		if _, staged := t.filter.staged(); staged {
			r.Barrier(LeaderPoll) // does not wait for the commit, and times out only if other entries are waiting
		}
	}
}
