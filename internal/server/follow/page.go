package follow

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// headerBytes is an upper bound for a reply's headers, with the longest key in its position.
	headerBytes = 2 << 10
	// entryOverhead is an upper bound for what an entry adds to a reply besides its key and value, and
	// formBytes the part of that in the headers.
	entryOverhead = 112
	formBytes     = 16
)

// page is the content of one reply. It holds entries up to maxBytes, or a single larger one.
type page struct {
	maxBytes, maxPayload int

	position protocol.FollowPosition
	reset    bool
	data     []byte
	entries  int
	forms    protocol.Forms

	hasChanges   bool      // it holds more than current values
	newestChange time.Time // when the leader appended the last one to its log
}

// restart empties the page, and sets its position.
func (p *page) restart(revision uint64, after string) {
	cluster := p.position.Cluster
	*p = page{maxBytes: p.maxBytes, maxPayload: p.maxPayload, data: p.data[:0]}
	p.position.Cluster, p.position.Revision, p.position.After = cluster, revision, after
}

// entryBytes is an upper bound for the size of an entry, whose key may be escaped.
func entryBytes(key string, value []byte) int { return entryOverhead + 3*len(key) + len(value) }

func (p *page) fits(bytes int) bool {
	size := len(p.data) + bytes
	return p.entries == 0 || size <= p.maxBytes && size+p.entries*formBytes+headerBytes <= p.maxPayload
}

// reserve counts an entry, and returns false if there is no room for it.
func (p *page) reserve(c protocol.Change) bool {
	if !p.fits(entryBytes(c.Key, c.Value)) {
		return false
	}
	p.entries++
	p.forms.Add(c.Form)
	return true
}

func (p *page) add(c protocol.Change) bool {
	fits := p.reserve(c)
	if fits {
		p.data = protocol.AppendChange(p.data, c)
	}
	return fits
}

// addValue adds the next entry of a listing.
func (p *page) addValue(c protocol.Change) bool {
	if c.TTL > 0 {
		c.TTL = protocol.ShownTTL(c.TTL)
	}
	fits := p.add(c)
	if fits {
		p.position.After = c.Key
	}
	return fits
}

func (p *page) addPrevious(e *fanout.Event) bool {
	previous := protocol.Previous(e)
	if previous == nil {
		return true
	}
	fits := p.reserve(protocol.ChangeOf(*previous))
	if fits {
		p.data = protocol.AppendPrevious(p.data, previous)
	}
	return fits
}

// header returns the headers of the reply. Call it once.
func (p *page) header() nats.Header {
	position := p.position
	if len(p.data)+headerBytes > p.maxPayload {
		position = position.Shortened()
	}
	h := nats.Header{protocol.HeaderPosition: {position.String()}}
	if p.reset {
		h[protocol.HeaderReset] = []string{"true"}
	}
	if position.IsWhole() {
		h[protocol.HeaderLast] = []string{"true"}
	}
	protocol.SetForms(h, p.forms.Take())
	return h
}
