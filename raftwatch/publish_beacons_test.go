package raftwatch

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
)

// TestFollowersHearOfProgress: a follower learns from messages about progress how far the leader has published, so that it
// repeats little when it becomes leader. It ignores a leader of an earlier term.
func TestFollowersHearOfProgress(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 2, broker.ClientURL())
	follower := c.nodes[0] // without the other one it cannot become leader
	follower.start()
	conn := natstest.Dial(t, broker.ClientURL())
	announce := func(term, safe uint64) {
		t.Helper()
		data, err := json.Marshal(protocol.Beacon{Cluster: "services", Term: term, Node: "n2", Seq: 1, Safe: safe})
		if err == nil {
			err = conn.Publish(protocol.Subjects{}.Progress(), data)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	reaches := func(want uint64) {
		t.Helper()
		var got uint64
		wait.Eventually(t, "the follower hears of progress", func() bool {
			announce(5, want)
			at := follower.machine.published.get()
			if at != nil {
				got = *at
			}
			return got >= want
		})
		if got != want {
			t.Errorf("the follower knows revision %d; want %d", got, want)
		}
	}
	reaches(40)
	announce(4, 50)
	reaches(41)
}

// TestAnotherClustersMessages: acknowledgements and resets of another cluster with the same subjects say nothing about the
// events of this one, although its nodes may have the same ids.
func TestAnotherClustersMessages(t *testing.T) {
	m, _ := newMachine(t)
	p := &publishing{machine: m, o: PublishOptions{Cluster: "services"}, logger: m.logger, received: publisher.NewBeaconTracker("n1", false), acks: publisher.NewAckTracker("n1")}
	p.acks.SetMembers([]string{"n2"})
	message := func(v any) *nats.Msg {
		data, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return &nats.Msg{Data: data}
	}
	loses := func(seq uint64) bool {
		ack, _ := p.received.Beacon(protocol.Beacon{Term: 5, Node: "n2", Seq: seq, After: seq - 1, Sent: 10 * seq}, nil)
		return ack.Lost != nil
	}
	loses(1)
	if !loses(3) {
		t.Fatal("the node does not notice that it has missed a beacon")
	}
	for _, cluster := range []string{"another", "services"} {
		own := cluster == "services"
		p.receiveAck(message(protocol.Ack{Cluster: cluster, Term: 5, Node: "n2", Seq: 3, Received: 30}))
		if known := m.published.get() != nil; known != own {
			t.Errorf("after an acknowledgement of cluster %s, the node knows what was published: %v", cluster, known)
		}
		p.receiveReset(message(protocol.Reset{Cluster: cluster, Term: 5, Range: protocol.Range{From: 1, To: 30}}))
		if loses(3) == own {
			t.Errorf("after a reset of cluster %s, the node reports its loss: %v", cluster, !own)
		}
	}
}
