package proposer

import (
	"cmp"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/kv/sizes"
	"github.com/watchcast/watchcast/internal/server/service"
)

const operationBytes = 256 // the memory of an operation in a batch, besides its key and value

// Limits on the weight of writes. One write may exceed a limit, so none is too large.
const (
	maxInFlight = service.MaxWrites * sizes.WriteWeight // for all senders together
	loneShare   = maxInFlight / 2                       // for a sender while no other one writes
	minShare    = 128 * sizes.WriteWeight               // the least while others do

	companyTime = time.Second // how long senders count as writing together
)

// sizeOf returns about how many bytes a command takes.
func sizeOf(c *fsm.Command) int64 {
	size := len(c.Key) + len(c.Value)
	for i := range c.Batch {
		size += operationBytes + len(c.Batch[i].Key) + len(c.Batch[i].Value)
	}
	return int64(size)
}

func weightOf(c *fsm.Command) int64 {
	return sizes.WriteWeight + (sizes.OperationWeight-operationBytes)*int64(len(c.Batch)) + sizeOf(c)
}

// pace decides how much each sender may have in flight. Whatever is in Raft delays everybody, but
// between distant nodes it takes a lot to keep them busy. The share of a sender with waiting writes
// therefore grows while they commit in twice the time of a write to an idle cluster, and shrinks
// when they take longer.
type pace struct {
	idle    time.Duration // how long a small write takes if it is alone
	company time.Time     // when two senders last had writes at once
}

func (p *pace) noteCompany() { p.company = time.Now() }

// allows reports whether a sender may start another write.
func (p *pace) allows(l *lane) bool {
	return l.inFlight < l.share || l.inFlight < loneShare && time.Since(p.company) > companyTime
}

// observe learns from a write that took this long in Raft, and may have been alone there.
func (p *pace) observe(t turn, took time.Duration, alone bool) {
	p.idle = min(cmp.Or(p.idle, took), took)
	if alone && t.weight < minShare { // only these can show that the cluster has become slower
		p.idle += (took - p.idle) / 8
	}
	switch l := t.lane; {
	case took > 2*p.idle:
		l.share = max(l.share-t.weight/2, minShare)
	case l.first != nil:
		l.share = min(l.share+t.weight, maxInFlight)
	}
}
