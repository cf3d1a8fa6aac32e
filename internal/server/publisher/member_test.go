package publisher

import (
	"encoding/json"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestOtherClusterIsIgnored: beacons, acknowledgements and resets from another cluster on the same
// subjects change nothing, even if its nodes have the same IDs.
func TestOtherClusterIsIgnored(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	conn := natstest.Dial(t, broker.ClientURL())
	var subjects protocol.Subjects
	var safe, beacons, foreign int
	m := NewMember("n1")
	m.Acks.SetMembers([]string{"n2"})
	err := m.Start(MemberOptions{
		Receive: conn, Send: conn, Subjects: subjects, Logger: slog.New(slog.DiscardHandler),
		Cluster: func() string { return "services" },
		Beacon:  func(protocol.Beacon) { beacons++ },
		Foreign: func(protocol.Beacon, string) { foreign++ },
		Safe:    func(uint64, uint64) { safe++ },
	})
	if err != nil {
		t.Fatal(err)
	}
	receive := func(subject string, v any) {
		data, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		m.Receive(&nats.Msg{Subject: subject, Data: data})
	}
	loses := func(seq uint64) bool {
		ack, _ := m.received.Beacon(protocol.Beacon{Term: 5, Node: "n2", Seq: seq, After: seq - 1, Sent: 10 * seq}, nil)
		return ack.Lost != nil
	}
	loses(1)
	if !loses(3) {
		t.Fatal("the node does not notice that it has missed a beacon")
	}
	for _, cluster := range []string{"another", "services"} {
		own := cluster == "services"
		receive(subjects.Beacon(), protocol.Beacon{Cluster: cluster, Term: 5, Node: "n2", Seq: 3})
		if (beacons == 1) != own || foreign != 1 {
			t.Errorf("after a beacon of cluster %s, %d count as its own and %d as foreign", cluster, beacons, foreign)
		}
		receive(subjects.Ack(), protocol.Ack{Cluster: cluster, Term: 5, Node: "n2", Seq: 3, Received: 30})
		if known := safe > 0; known != own {
			t.Errorf("after an acknowledgement of cluster %s, the node knows what was published: %v", cluster, known)
		}
		receive(subjects.Reset(), protocol.Reset{Cluster: cluster, Term: 5, Range: protocol.Range{From: 1, To: 30}})
		if loses(3) == own {
			t.Errorf("after a reset of cluster %s, the node reports its loss: %v", cluster, !own)
		}
	}
}
