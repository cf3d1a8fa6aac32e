package delivery

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"weak"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// These tests arrange interleavings that a random script hardly ever meets.

func (r *rig) publish(subject string, values ...string) {
	r.t.Helper()
	for _, value := range values {
		r.check(r.publisher.Publish(subject, []byte(value)))
	}
	r.flush()
}

// stream returns the only stream of a subject's group.
func (r *rig) stream(subject string) *stream { return r.groups.bySubject[subject].streams[0] }

// expect fails unless the client has received exactly these values since it subscribed.
func (c *client) expect(values ...string) {
	c.rig.t.Helper()
	c.send("PING")
	var got []string
	for _, m := range c.await(1 + len(values) + 1)[1:] {
		lines := strings.Fields(m)
		got = append(got, lines[len(lines)-1])
	}
	if want := append(values, "PONG"); !slices.Equal(got, want) {
		c.rig.t.Errorf("received %.20q; want %.20q", got, want)
	}
}

// TestTailingEndsDuringADelivery: a client that stops tailing after a message has joined the
// stream, but before the stream has reached that client, gets that message once.
func TestTailingEndsDuringADelivery(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	r.subscribe("watch.k")
	c := r.subscribe("watch.k")
	r.pause()
	r.publish("watch.k", "1")
	s := r.stream("watch.k")
	earlier, end := &s.recipients[0], s.end.Load()
	earlier.interrupt()
	earlier.client.Lock() // the delivery stops here
	proceed := wait.Release(t, earlier.client.Unlock)
	r.check(r.publisher.Publish("watch.k", []byte("2")))
	wait.Eventually(t, "the stream has the message", func() bool { return s.end.Load() != end })
	s.recipients[1].interrupt()
	proceed()
	r.flush()
	r.resume()
	c.expect("1", "2")
}

// TestFilteredClientNeverFollows: each reload clears a client's filter for a moment, under the
// client's lock. A check without that lock would then let a denied message through.
func TestFilteredClientNeverFollows(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	r.deny(0, "watch.secret")
	r.subscribe("watch.>")
	r.pause()
	r.publish("watch.public", "1")
	if r.stream("watch.>").recipients[0].tailing.Load() {
		t.Error("the client tails the stream")
	}
}

// TestRevocationEndsFollowing: a client that already holds messages gets none that a new rule denies.
func TestRevocationEndsFollowing(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	c := r.subscribe("watch.>")
	r.pause()
	r.publish("watch.secret", "1")
	r.deny(0, "watch.secret")
	r.publish("watch.secret", "2")
	r.publish("watch.public", "3")
	r.resume()
	c.expect("1", "3")
}

// TestBusyQueueKeepsNoMessages: a message keeps all later ones of its stream alive, and under load a
// queue's goroutine never exits.
func TestBusyQueueKeepsNoMessages(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	r.groups.queues = r.groups.queues[:1]
	r.subscribe("watch.a")
	r.subscribe("watch.b")
	block := func(subject string) (proceed func()) {
		w := r.stream(subject).recipients[0].writer
		w.serving.Lock()
		return wait.Release(t, w.serving.Unlock)
	}
	first, proceed := weak.Make(r.stream("watch.a").end.Load()), block("watch.a")
	block("watch.b")
	r.publish("watch.a", "1", "2")
	wait.Eventually(t, "the first round has begun", func() bool {
		q := r.groups.queues[0]
		q.mu.Lock()
		defer q.mu.Unlock()
		return len(q.waiting) == 0
	})
	r.publish("watch.b", "3")
	proceed()
	wait.Eventually(t, "the first message is garbage", func() bool {
		runtime.GC()
		return first.Value() == nil
	})
}

// TestGroupFormsInOneStep: a publisher finds either all the subscriptions or their group.
func TestGroupFormsInOneStep(t *testing.T) {
	t.Parallel()
	const subs = 1000
	r := newRig(t, true, false)
	c := r.connect(login{})
	for _, subject := range []string{"watch.a", "watch.b", "watch.c", "watch.d", "watch.e"} {
		var commands strings.Builder
		for id := range subs {
			fmt.Fprintf(&commands, "SUB %s %[1]s%d\r\n", subject, id)
		}
		c.send("%sPING", &commands)
		done := make(chan struct{})
		go func() { defer close(done); r.regroup() }()
		for found := subs; found != 1; {
			if found = r.server.GlobalAccount().Interest(subject); found != subs && found != 1 {
				t.Fatalf("a publisher finds %d subscriptions", found)
			}
		}
		<-done
	}
}

// TestLimitEndsFollowing: auto-unsubscribe stops at its count for a client that already holds
// messages, also if those have reached it.
func TestLimitEndsFollowing(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	below, reached := r.subscribe("watch.k"), r.subscribe("watch.k")
	r.pause()
	r.publish("watch.k", "1", "2")
	below.send("UNSUB 1 3")
	reached.send("UNSUB 1 2")
	r.publish("watch.k", "3", "4", "5")
	r.resume()
	below.expect("1", "2", "3")
	reached.expect("1", "2")
}

// TestCloseSendsHeldMessages: as with nats-server's own backlog, they precede the end of the
// connection.
func TestCloseSendsHeldMessages(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	c := r.subscribe("watch.k")
	r.pause()
	r.publish("watch.k", "1", "2")
	r.check(r.server.DisconnectClientByID(c.id))
	wait.Receive(t, "the connection ends", c.ended)
	if got := c.await(0)[1:]; len(got) != 2 {
		t.Errorf("received %q", got)
	}
}
