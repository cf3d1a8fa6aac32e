package protocol

import (
	"encoding/base64"
	"fmt"
	"hash/crc64"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// Headers of a follow request, which is a since request with [HeaderFollow], and of its reply.
const (
	// HeaderFollow is how long the request may wait for something to send, up to [MaxFollow].
	HeaderFollow = "Kv-Follow"
	// HeaderFollowPosition is the [HeaderPosition] of the last reply. Without it, the reply starts with
	// the current values.
	HeaderFollowPosition = "Kv-Position"
	// HeaderMaxBytes is how many bytes of entries the reply may hold, instead of [ChunkBytes]. It lacks
	// the prefix of the other request headers, so that a node that does not know it ignores it.
	HeaderMaxBytes = "Watch-Max-Bytes"
	// HeaderWithPrev, with the value "true", asks for previous values; see [Previous]. A replay in the
	// encoding [Binary] accepts it too.
	HeaderWithPrev = "Kv-Prev"
	// HeaderPosition is a [FollowPosition].
	HeaderPosition = "Watch-Position"
	// HeaderReset, with the value "true", tells the client to forget its keys, because the current
	// values follow.
	HeaderReset = "Watch-Reset"
)

// MaxFollow is the longest time in [HeaderFollow].
const MaxFollow = time.Minute

// MaxFollowBytes is the most that [HeaderMaxBytes] obtains, whatever the NATS server accepts.
const MaxFollowBytes = 1 << 20

// FollowPosition is what a client of follow requests has received. Any node can continue from it.
//
// For a whole state, only Position is set, and the text is that of an ordinary position. Otherwise
// the other fields precede it, as in part.7.0.YXBwLmE.41-25e3d3b7.
type FollowPosition struct {
	clusterid.Position
	// Steps is how much of the next revision was sent. Its changes are in key order, and each takes
	// two steps: one for its previous value, whether or not that is sent, and one for itself.
	Steps int
	// After is the last key of an incomplete listing. The client has nothing about later keys.
	After string
	// Checksum is 0, or the [KeyChecksum] of that key, of which After then holds only the start.
	Checksum uint64
}

const partPrefix = "part."

// IsWhole reports whether the client has the whole state at p.Revision.
func (p FollowPosition) IsWhole() bool { return p.Steps == 0 && p.After == "" }

func (p FollowPosition) String() string {
	if p.IsWhole() {
		return p.Position.String()
	}
	return fmt.Sprintf("%s%d.%x.%s.%s", partPrefix, p.Steps, p.Checksum, base64.RawURLEncoding.EncodeToString([]byte(p.After)), p.Position)
}

// ParseFollowPosition is the inverse of [FollowPosition.String]. It returns false for any other
// text, apart from a plain revision.
func ParseFollowPosition(text string) (p FollowPosition, ok bool) {
	ordinary := text
	if fields := strings.SplitN(text, ".", 5); len(fields) == 5 && strings.HasPrefix(text, partPrefix) {
		// The comparison below catches malformed fields.
		steps, _ := strconv.ParseUint(fields[1], 10, 31)
		p.Checksum, _ = strconv.ParseUint(fields[2], 16, 64)
		after, _ := base64.RawURLEncoding.DecodeString(fields[3])
		p.Steps, p.After, ordinary = int(steps), string(after), fields[4]
	}
	var err error
	p.Position, err = clusterid.ParsePosition(ordinary)
	return p, err == nil && (ordinary == text || p.isConsistent() && p.String() == text)
}

// isConsistent reports whether a node could have sent this combination of fields. Readers rely on
// that: a checksum, for example, implies an incomplete listing.
func (p FollowPosition) isConsistent() bool {
	if p.Checksum != 0 {
		return len(p.After) == shortKeyBytes && p.Checksum&1 == 1
	}
	return len(p.After) <= fanout.MaxKeyBytes
}

// shortKeyBytes leaves room for a position beside the longest escaped key and the largest value.
const shortKeyBytes = 256

// Shortened returns p with at most the start of its key.
func (p FollowPosition) Shortened() FollowPosition {
	if len(p.After) > shortKeyBytes {
		p.After, p.Checksum = p.After[:shortKeyBytes], KeyChecksum(p.After)
	}
	return p
}

// KeyChecksum identifies a key among those with the same start. It is never 0.
func KeyChecksum(key string) uint64 {
	return crc64.Checksum([]byte(key), crc64.MakeTable(crc64.ECMA)) | 1
}

// Previous returns the entry that precedes e if previous values are requested, or nil if the key did
// not exist. It is e as a Put of that value, or as a Delete if the value was purged. No key changes
// twice in a revision, so the receiver recognizes the pair.
func Previous(e *fanout.Event) *fanout.Event {
	if e.PrevValue == nil && !e.PrevPurged {
		return nil
	}
	previous := &fanout.Event{Op: fanout.Put, Key: e.Key, Value: e.PrevValue, Revision: e.Revision, Time: e.Time, Batch: e.Batch, BatchSize: e.BatchSize}
	if e.PrevPurged {
		previous.Op = fanout.Delete
	}
	return previous
}

// JoinPrevious is the inverse of [Previous], for the events of one revision. It modifies them.
func JoinPrevious(events []*fanout.Event) []*fanout.Event {
	joined := events[:0]
	for i, e := range events {
		if i+1 < len(events) && events[i+1].Key == e.Key {
			events[i+1].PrevValue, events[i+1].PrevPurged = e.Value, e.Op != fanout.Put
		} else {
			joined = append(joined, e)
		}
	}
	return joined
}

// AppendPrevious appends a result of [Previous] in the encoding [Text], in which its operation is
// "was" or "purged".
func AppendPrevious(dst []byte, previous *fanout.Event) []byte {
	if previous.Op == fanout.Put {
		return ChangeOf(*previous).appendAs(dst, "was")
	}
	return ChangeOf(*previous).appendAs(dst, "purged")
}
