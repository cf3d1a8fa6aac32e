package delivery

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestClientCannotTell runs a random script against an unchanged server, and against one where every
// subscription that can be is in a group. Each connection must receive the same bytes from both.
func TestClientCannotTell(t *testing.T) {
	t.Parallel()
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			secure := seed%2 == 1
			unchanged, grouped := runScript(newRig(t, false, secure), seed), runScript(newRig(t, true, secure), seed)
			if grouped.groups.Sent() == 0 {
				t.Error("no group has delivered anything")
			}
			for i, c := range grouped.all {
				want := unchanged.finish(unchanged.all[i], 0)
				got := grouped.finish(c, len(want)-1)
				same := 0
				for same < min(len(got), len(want)) && got[same] == want[same] {
					same++
				}
				if same < max(len(got), len(want)) {
					t.Fatalf("after %d messages, client %d got %.80q; want %.80q", same, i, got[same:min(same+4, len(got))], want[same:min(same+4, len(want))])
				}
			}
		})
	}
}

// script takes one step at a time, so its outcome depends only on the seed.
type script struct {
	*rig
	random    *rand.Rand
	all, open []*client
	published int
	ids       map[*client]*[4]int // of its subscriptions; few, so that they are reused
	totals    map[*client]string  // what the server has counted for a closed client
}

var (
	keys     = []string{"watch.a.x", "watch.a.y", "watch.b", "other", "inbox"}
	patterns = append([]string{"watch.a.x", "watch.a.>", "watch.a.*", "watch.>", "*.b", "*.a.>"}, keys[:4]...)
)

func runScript(r *rig, seed uint64) *script {
	s := &script{rig: r, random: rand.New(rand.NewPCG(seed, 0)), ids: make(map[*client]*[4]int), totals: make(map[*client]string)}
	s.denySome(0)
	for range 500 {
		for len(s.open) < 5 {
			c := r.connect(login{s.random.IntN(users), s.random.IntN(2) == 0, s.random.IntN(4) == 0})
			c.send("SUB inbox inbox\r\nSUB watch.a.x 0\r\nPING")
			s.all, s.open, s.ids[c] = append(s.all, c), append(s.open, c), &[...]int{0, 1, 2, 3}
		}
		s.step(s.open[s.random.IntN(len(s.open))])
	}
	r.resume()
	return s
}

func (s *script) pick(from []string) string { return from[s.random.IntN(len(from))] }

func (s *script) step(c *client) {
	slot := &s.ids[c][s.random.IntN(len(s.ids[c]))]
	id := *slot
	switch n := s.random.IntN(100); {
	case n < 32:
		s.publish(1+s.random.IntN(8), 40)
	case n < 34: // more than a socket takes
		s.resume()
		s.publish(8, 100_000)
	case n < 35:
		s.resume()
		s.publish(200, 1500)
	case n < 50:
		c.send("SUB %s %d", s.pick(patterns), id)
	case n < 52: // either one gets each message
		c.send("SUB watch.b q%d q1\r\nSUB watch.b q%[1]d q2", slices.Index(s.all, c))
	case n < 55:
		c.send("UNSUB %d", id)
	case n < 58: // drains
		c.send("UNSUB %d\r\nPING", id)
	case n < 63:
		c.send("UNSUB %d %d", id, 1+s.random.IntN(12))
		*slot += len(s.ids[c]) // it cannot know when this ID is free again
	case n < 67:
		c.send("PING")
	case n < 70: // gets a reply from the server if it has headers
		c.send("PUB nobody inbox 0\r\n")
	case n < 72:
		s.denySome(s.random.IntN(users))
	case n < 73:
		s.deny(s.random.IntN(users), "other")
	case n < 75:
		c.stall()
	case n < 78:
		c.unstall()
	case n < 79:
		s.disconnect(c)
	case n < 86:
		s.pause()
	case n < 88:
		s.resume()
	default:
		s.regroup()
	}
}

// denySome gives a user deny rules, of which one is for queue groups, and may match a subject before
// the others do.
func (s *script) denySome(user int) {
	forQueues := s.pick([]string{">", "watch.>", "watch.*.*", "*.a.>", "watch.a.y"}) + " " + s.pick([]string{"queue", "*.prod", "q0"})
	s.deny(user, s.pick(keys[:3]), s.pick([]string{"other", "watch.a.>", "watch.*.y"}), forQueues)
}

// publish sends messages of up to a size in one go. Some are no events, like the replies that share a
// route with them.
func (s *script) publish(count, size int) {
	for range count {
		s.published++
		m := &natsgo.Msg{Subject: s.pick(keys), Data: fmt.Appendf(nil, "%*s#%d", s.random.IntN(size), "", s.published)}
		if s.random.IntN(2) == 0 {
			m.Header = natsgo.Header{"Watch-Rev": {fmt.Sprint(s.published)}}
		}
		if s.random.IntN(10) == 0 {
			m.Reply = "reply"
		}
		s.check(s.publisher.PublishMsg(m))
	}
	s.flush()
}

func (s *script) disconnect(c *client) {
	stats := c.stats()
	s.totals[c] = fmt.Sprintf("%d messages, %d bytes, %d subscriptions", stats.OutMsgs, stats.OutBytes, stats.NumSubs)
	c.unstall()
	s.check(s.server.DisconnectClientByID(c.id))
	wait.Receive(s.t, "the connection ends", c.ended)
	s.open = slices.DeleteFunc(s.open, func(other *client) bool { return other == c })
}

// finish returns all that a client has received, and then its totals. If it is still connected, that
// many messages must arrive before it is closed.
func (s *script) finish(c *client, messages int) []string {
	if slices.Contains(s.open, c) {
		c.unstall()
		c.await(messages)
		s.disconnect(c)
	}
	return append(normalize(c.await(0)), s.totals[c])
}

// normalize removes what nats-server leaves to chance: the choice within a queue group, the order of
// one message's copies, and the order of a reload's errors.
func normalize(received []string) (lines []string) {
	cause := func(line string) string {
		if i := strings.LastIndex(line, "#"); i >= 0 {
			return line[i:]
		}
		return line[:len("-ERR")]
	}
	start := 0
	for i, line := range received {
		if cause(line) != cause(received[start]) {
			start = i
		}
		lines = append(lines, strings.Replace(line, "MSG watch.b q2 ", "MSG watch.b q1 ", 1))
		slices.Sort(lines[start:])
	}
	return lines
}
