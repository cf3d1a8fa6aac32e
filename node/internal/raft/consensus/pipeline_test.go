package consensus

import (
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// silentPipeline stands in for the network transport's pipeline. The test sends finished requests
// to ended.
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

// TestTimeoutDoesNotCountAsContact: a request that timed out is hidden from Raft, which would count
// it as contact with the follower. Raft's next request fails, so it closes the pipeline. A broken
// connection is reported immediately.
func TestTimeoutDoesNotCountAsContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan raft.AppendFuture)
		p := &pipeline{
			AppendPipeline: silentPipeline{ended: ended},
			transport:      Transport{filter: new(rpcFilter)},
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

// recordingPipeline records requests, and never responds.
type recordingPipeline struct {
	raft.AppendPipeline
	sent []raft.AppendEntriesRequest
}

func (p *recordingPipeline) AppendEntries(r *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	p.sent = append(p.sent, *r)
	return unanswered{}, nil
}

// TestNoticeFollowsEntriesInFlight: a distant follower learns that entries 11 and 12 are committed
// before it has responded to them. That takes one notice, which only the leader sends.
func TestNoticeFollowsEntriesInFlight(t *testing.T) {
	notice := raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 12, PrevLogTerm: 3, LeaderCommitIndex: 12}
	for name, c := range map[string]struct {
		before, after uint64 // the commit index before and after the entries are sent
		deposed, want bool
	}{
		"both are committed":           {after: 12, want: true},
		"both were already committed":  {before: 12, want: true},
		"another commit will follow":   {after: 11},
		"more entries will follow":     {after: 13},
		"the next leader commits them": {after: 12, deposed: true},
	} {
		t.Run(name, func(t *testing.T) {
			notices, separate := noticesTo(t, func(uint64) bool { return !c.deposed })
			link := new(recordingPipeline)
			p := &pipeline{AppendPipeline: link, peer: "n2", transport: Transport{notices: notices, resigned: new(resignation)}}
			entries := raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10, Entries: []*raft.Log{{Index: 11, Term: 3}, {Index: 12, Term: 3}}}
			notices.committed.Store(c.before)
			if _, err := p.send(&entries, nil); err != nil {
				t.Fatal(err)
			}
			if c.after != 0 {
				notices.commit(c.after)
			}
			notices.sending.Wait()
			want := []raft.AppendEntriesRequest{entries}
			if c.want {
				want = append(want, notice)
				notices.noteAccepted("n2", "", &entries)
			}
			notices.Close()
			if !reflect.DeepEqual(link.sent, want) || len(separate) > 0 {
				t.Errorf("the pipeline carried %+v, and other connections %d notices; want %+v and none", link.sent, len(separate), want)
			}
		})
	}
}

// TestPipelineStopsAtARejection: each chunk has its own response, and only one chunk follows a
// rejected one.
func TestPipelineStopsAtARejection(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.leadWithLog(8 * raftstore.MaxAppendEntries)
		m.script(func(rpc raft.RPC) {
			first := rpc.Command.(*raft.AppendEntriesRequest).PrevLogEntry == 0
			rpc.Respond(&raft.AppendEntriesResponse{Term: m.CurrentTerm(), Success: first}, nil)
		}, "n2")
		p := m.openPipeline()
		_, err := p.AppendEntries(m.request(1, raftstore.MaxAppendEntries), new(raft.AppendEntriesResponse))
		must(t, err)
		synctest.Wait()
		var accepted []bool
		for len(p.Consumer()) > 0 {
			accepted = append(accepted, (<-p.Consumer()).Response().Success)
		}
		if want := []bool{true, false, false}; !slices.Equal(accepted, want) {
			t.Errorf("Raft received the responses %v, want %v", accepted, want)
		}
		if stored := m.Heartbeats.storedBy("n2", m.CurrentTerm()); stored != raftstore.MaxAppendEntries {
			t.Errorf("the follower counts as having %d entries, want only the first chunk", stored)
		}
	})
}
