package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/transport"
)

// silentPipeline is a pipeline of the transport. The test sends the requests that have ended to ended.
type silentPipeline struct {
	raft.AppendPipeline
	ended chan raft.AppendFuture
}

func (p silentPipeline) Consumer() <-chan raft.AppendFuture { return p.ended }

func (silentPipeline) Close() error { return nil }

// unanswered is a request that has ended without an answer.
type unanswered struct {
	raft.AppendFuture
	start time.Time
}

func (u unanswered) Start() time.Time { return u.start }

func (unanswered) Response() *raft.AppendEntriesResponse { return new(raft.AppendEntriesResponse) }

// TestTimeoutIsNoContact: Raft does not get a request that timed out, because it would count that as
// contact with the follower. Its next request fails, so that it closes the pipeline. If the
// connection breaks, Raft gets the request at once.
func TestTimeoutIsNoContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan raft.AppendFuture)
		p := &pipeline{AppendPipeline: silentPipeline{ended: ended}, responses: make(chan raft.AppendFuture, 1), closed: make(chan struct{})}
		defer p.Close()
		go p.forwardResponses()
		ended <- unanswered{start: time.Now()}
		<-p.Consumer()
		ended <- unanswered{start: time.Now().Add(-transport.Timeout)}
		ended <- unanswered{start: time.Now()} // ends together with the one before
		synctest.Wait()
		if len(p.Consumer()) > 0 {
			t.Fatal("Raft gets a request after a timeout")
		}
		if _, err := p.AppendEntries(&raft.AppendEntriesRequest{}, new(raft.AppendEntriesResponse)); err == nil {
			t.Error("the next request succeeds")
		}
	})
}
