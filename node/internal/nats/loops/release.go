package loops

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// Released requests are rejected this far apart, but all within releaseTime, so that a fleet does not
	// return at the same moment.
	releaseGap  = 200 * time.Microsecond
	releaseTime = 1500 * time.Millisecond

	// stopLinger is how long a stopping node waits for the requests that follow the replies in flight.
	stopLinger   = 100 * time.Millisecond
	flushTimeout = time.Second
)

// reason is the description in a rejection.
type reason string

const (
	lostRoute  reason = "this node has lost its connection to another node, which may have had the request; retry"
	newLeader  reason = "the leader has changed; retry"
	leaderless reason = "this node has lost contact with the leader; retry"
	stopping   reason = "this node is shutting down; retry"
)

// Replier is the connection on which the node replies to requests.
type Replier interface {
	PublishMsg(*nats.Msg) error
	FlushTimeout(time.Duration) error
}

// loss describes requests that may never get a reply.
type loss struct {
	why           reason
	stale, leader bool      // the subjects that are affected
	before        time.Time // requests that have arrived since then are not
	due           time.Time // when their clients should retry
	onlyOverdue   bool      // each request first gets the time in which a reply is likely
}

// release schedules the rejection of the lost requests. Each loop's last request comes first, because
// the others probably have their replies.
func (t *Table) release(lost loss) {
	type ranked struct {
		*request
		later int // requests of its loop
	}
	var all []ranked
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.loops {
		if l.stale && !lost.stale || !l.stale && !lost.leader {
			continue
		}
		for i := range l.requests {
			if r := &l.requests[i]; r.arrived.Before(lost.before) {
				all = append(all, ranked{r, len(l.requests) - 1 - i})
			}
		}
	}
	slices.SortFunc(all, func(a, b ranked) int { return cmp.Compare(a.later, b.later) })
	gap := min(releaseGap, releaseTime/time.Duration(max(1, len(all))))
	for i, r := range all {
		due := lost.due.Add(time.Duration(i) * gap)
		if overdue := r.arrived.Add(r.overdueAge); lost.onlyOverdue && overdue.After(due) {
			due = overdue
		}
		if r.due.IsZero() || due.Before(r.due) {
			r.due, r.why = due, lost.why
		}
		t.noteDue(r.due)
	}
}

func (t *Table) noteDue(due time.Time) {
	if t.nextDue.IsZero() || due.Before(t.nextDue) {
		t.nextDue = due
	}
}

// rejectDue rejects the released requests whose turn has come, and returns how many there were.
func (t *Table) rejectDue(conn Replier, now time.Time) int {
	due := t.takeDue(now)
	slices.SortFunc(due, func(a, b request) int { return a.due.Compare(b.due) })
	for _, r := range due {
		t.reject(conn, r.reply, r.why)
	}
	return len(due)
}

func (t *Table) takeDue(now time.Time) (due []request) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.nextDue.IsZero() || t.nextDue.After(now) {
		return nil
	}
	t.nextDue = time.Time{}
	for _, l := range t.loops {
		l.requests = slices.DeleteFunc(l.requests, func(r request) bool {
			switch {
			case r.due.IsZero():
				return false
			case r.due.After(now):
				t.noteDue(r.due)
				return false
			}
			due = append(due, r)
			t.charge(l, -r.bytes())
			return true
		})
	}
	return due
}

func (t *Table) reject(conn Replier, reply string, why reason) {
	header := nats.Header{micro.ErrorCodeHeader: {strconv.Itoa(int(protocol.CodeUnavailable))}, micro.ErrorHeader: {string(why)}}
	if conn.PublishMsg(&nats.Msg{Subject: reply, Header: header}) == nil { // otherwise the client times out
		t.rejections.Add(1)
	}
}

// Rejections returns how many 503 replies the table has sent.
func (t *Table) Rejections() uint64 { return t.rejections.Load() }

// Stop rejects every request in the table, and each later one. Call it just before the server closes
// its clients' connections, because some clients would wait for the reply even after that.
func (t *Table) Stop(conn Replier) {
	t.mu.Lock()
	t.stopping = conn
	t.mu.Unlock()
	now := time.Now()
	t.release(loss{why: stopping, stale: true, leader: true, before: now.Add(time.Hour), due: now})
	if t.rejectDue(conn, now.Add(releaseTime)) > 0 && conn.FlushTimeout(flushTimeout) == nil {
		time.Sleep(stopLinger)
	}
}
