package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/transport"
)

// silentPipeline stands in for the network transport's pipeline. The test sends finished requests to ended.
type silentPipeline struct {
	raft.AppendPipeline
	ended chan raft.AppendFuture
}

func (p silentPipeline) Consumer() <-chan raft.AppendFuture { return p.ended }

func (silentPipeline) Close() error { return nil }

// unanswered is a request that finished without a response.
type unanswered struct {
	raft.AppendFuture
	start time.Time
}

func (u unanswered) Start() time.Time { return u.start }

func (unanswered) Response() *raft.AppendEntriesResponse { return new(raft.AppendEntriesResponse) }

// TestTimeoutDoesNotCountAsContact: a request that timed out is hidden from Raft, which would count it as contact with
// the follower. Raft's next request fails, so it closes the pipeline. A broken connection is reported immediately.
func TestTimeoutDoesNotCountAsContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan raft.AppendFuture)
		p := &pipeline{
			AppendPipeline: silentPipeline{ended: ended},
			responses:      make(chan raft.AppendFuture, 1),
			closed:         make(chan struct{}),
		}
		defer p.Close()
		go p.forwardResponses()
		ended <- unanswered{start: time.Now()}
		<-p.Consumer()
		ended <- unanswered{start: time.Now().Add(-transport.Timeout)}
		ended <- unanswered{start: time.Now()} // fails together with the previous one
		synctest.Wait()
		if len(p.Consumer()) > 0 {
			t.Fatal("Raft received a request after the timeout")
		}
		if _, err := p.AppendEntries(&raft.AppendEntriesRequest{}, new(raft.AppendEntriesResponse)); err == nil {
			t.Error("the next request succeeded, want an error")
		}
	})
}
