package broker_test

import (
	"cmp"
	"errors"
	"log/slog"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestClustersSharingNATS: two clusters on one NATS server are independent if they use different
// subjects. If they use the same ones, each logs a one-line error.
func TestClustersSharingNATS(t *testing.T) {
	t.Parallel()
	broker := oneBroker(t, 0)
	founded := func(subjects nats.Subjects) (*node.Node, *clustertest.Log) {
		t.Helper()
		c, log := clustertest.Single(t), &clustertest.Log{}
		c.NATS, c.NATSURL, c.Subjects = "", broker.ClientURL(), subjects
		c.Logger = slog.New(slog.NewTextHandler(log, nil))
		return clustertest.StartReady(t, c), log
	}
	const mixed = "another cluster uses the same subjects"
	first, firstLog := founded(nats.Subjects{})
	own, ownLog := founded(nats.Subjects{Watch: "other.watch", KV: "other.kv"})

	conn := clustertest.Connect(t, broker.ClientURL())
	events := make(chan *natsgo.Msg, 16)
	for _, subject := range []string{"watch.>", "other.watch.>"} {
		if _, err := conn.ChanSubscribe(subject, events); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		kv, event string
		has, not  *node.Node
	}{
		{"kv", "watch.first", first, own},
		{"other.kv", "other.watch.second", own, first},
	} {
		key := c.event[strings.LastIndex(c.event, ".")+1:]
		reply, err := conn.RequestWithContext(wait.Bounded(t), c.kv+".put."+key, []byte(c.kv))
		if err != nil {
			t.Fatal(err)
		}
		revision, err := clustertest.RevisionOf(reply)
		if err != nil {
			t.Fatal(err)
		}
		if e, err := c.has.Get(wait.Bounded(t), key); err != nil || e.Revision != revision {
			t.Errorf("%s: %v, %v; want revision %d", key, e, err, revision)
		}
		if e, err := c.not.Get(wait.Bounded(t), key); err == nil {
			t.Errorf("%s also exists in the other cluster: %v", key, e)
		}
		select {
		case m := <-events:
			if m.Subject != c.event {
				t.Errorf("an event on %s; want %s", m.Subject, c.event)
			}
		case <-wait.Bounded(t).Done():
			t.Fatalf("no event on %s", c.event)
		}
	}
	if said := append(firstLog.Lines(mixed), ownLog.Lines(mixed)...); len(said) > 0 {
		t.Errorf("clusters with separate subjects logged %q, want no warning", said)
	}

	_, same := founded(nats.Subjects{})
	for _, log := range []*clustertest.Log{firstLog, same} {
		wait.Eventually(t, "the node warns about the shared subjects", func() bool { return len(log.Lines(mixed)) > 0 })
		if said := log.Lines(mixed)[0]; !strings.Contains(said, "--watch-root and --kv-root") || !strings.Contains(said, "cluster=") {
			t.Errorf("logged %q, want the other cluster's ID and the flags to set", said)
		}
	}
	if said := ownLog.Lines(mixed); len(said) > 0 {
		t.Errorf("the cluster with its own subjects logged %q, want no warning", said)
	}
}

// TestNewNodeNeedsBothRoots: with only its own event subjects, a node executes the requests of any
// other cluster. A node with data starts all the same.
func TestNewNodeNeedsBothRoots(t *testing.T) {
	t.Parallel()
	for subjects, remedy := range map[nats.Subjects]string{{Watch: "a"}: "--kv-root kv", {KV: "b"}: "--watch-root watch"} {
		c := clustertest.Single(t)
		c.NATS, c.NATSURL, c.Subjects = "", oneBroker(t, 0).ClientURL(), subjects
		n, err := node.Start(wait.Bounded(t), c)
		errstest.OneLine(t, errors.Join(err, n.Close()), node.ErrConfig, remedy)
		both := c
		both.Subjects = nats.Subjects{Watch: cmp.Or(subjects.Watch, "watch"), KV: cmp.Or(subjects.KV, "kv")}
		clustertest.Stop(t, clustertest.StartReady(t, both))
		errstest.OneLine(t, errors.Join(c.Check()...), node.ErrConfig, remedy)
		clustertest.StartReady(t, c)
	}
}
