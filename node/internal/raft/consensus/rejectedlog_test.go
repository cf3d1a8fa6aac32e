package consensus

import (
	"errors"
	"io"
	"testing"

	"github.com/hashicorp/raft"
)

// TestRejectedLogIsReplacedByASnapshot: only a follower that rejects even the first entry makes the
// leader drop that entry.
func TestRejectedLogIsReplacedByASnapshot(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.leadWithLog(10)
		must(t, m.send(m.request(1, 2)))
		m.script(rejectRPC, "n2")
		must(t, errors.Join(m.send(m.request(2, 2)), m.send(&raft.AppendEntriesRequest{Term: m.CurrentTerm()})))
		if len(m.rejectedLog.signal) > 0 {
			t.Fatal("a snapshot was requested before the first entry was rejected")
		}
		must(t, m.send(m.request(1, 2)))
		if len(m.rejectedLog.signal) == 0 {
			t.Fatal("no snapshot was requested")
		}
		m.replaceFirstEntry()
		if first, _ := m.Store.Log.FirstIndex(); first != 2 || m.rejectedLog.isStuck(m.Raft) {
			t.Errorf("the log starts at %d, and the snapshot has failed: %v; want 2 and false", first, m.rejectedLog.isStuck(m.Raft))
		}
	})
}

// TestEmptyStateIsSentOnlyIfCommitted: the follower rejects the log from its first entry, and
// accepts it after a snapshot.
func TestEmptyStateIsSentOnlyIfCommitted(t *testing.T) {
	for name, c := range map[string]struct {
		failedAt *uint64 // the member has committed nothing
		third    raft.LogType
		want     bool
	}{
		"a command proves the commit": {new(uint64(0)), raft.LogCommand, true},
		"nothing proves the commit":   {new(uint64(0)), raft.LogBarrier, false},
		"Raft can take a snapshot":    {nil, raft.LogCommand, false},
		"the failure is outdated":     {new(uint64(7)), raft.LogCommand, false},
	} {
		t.Run(name, func(t *testing.T) {
			withMember(t, func(t *testing.T, m *member) {
				m.rejectedLog.failedAt.Store(c.failedAt)
				m.script(func(rpc raft.RPC) {
					switch request, _ := rpc.Command.(*raft.AppendEntriesRequest); {
					case request == nil:
						_, err := io.Copy(io.Discard, rpc.Reader)
						rpc.Respond(&raft.InstallSnapshotResponse{Success: true}, err)
					case request.PrevLogEntry == 2 && request.PrevLogTerm == 4:
						acceptRPC(rpc)
					default:
						rejectRPC(rpc)
					}
				}, "n2")
				var response raft.AppendEntriesResponse
				must(t, m.Transport.AppendEntries("n2", "n2", &raft.AppendEntriesRequest{Term: 5, Entries: []*raft.Log{
					{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(fourMembers)},
					{Index: 2, Term: 4, Type: raft.LogNoop},
					{Index: 3, Term: 5, Type: c.third, Data: putCommand(1)},
				}}, &response))
				sent := sentTo[*raft.InstallSnapshotRequest](m, "n2")
				if response.Success != c.want || (len(sent) == 1) != c.want {
					t.Fatalf("%d snapshots were sent, and the log was accepted: %v; want %v", len(sent), response.Success, c.want)
				}
				if c.want && (sent[0].LastLogIndex != 2 || sent[0].LastLogTerm != 4) {
					t.Errorf("the snapshot ends at entry %d of term %d; want entry 2 of term 4", sent[0].LastLogIndex, sent[0].LastLogTerm)
				}
			})
		})
	}
}
