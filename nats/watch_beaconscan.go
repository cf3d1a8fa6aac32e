package nats

import (
	"bytes"
	"encoding/base64"
	"strconv"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// scanBeacon decodes a beacon from the same leader as last, except for its routes, which only nodes
// need. It accepts just the form in which a publisher encodes it. If it returns false, use
// [protocol.DecodeBeacon].
//
// Beacons are most of what an idle client does, and encoding/json would take a third of that time.
func scanBeacon(data []byte, last *protocol.Beacon) (b protocol.Beacon, ok bool) {
	s := beaconScanner{rest: data}
	b.Cluster = s.text(`{"cluster":"`, last.Cluster)
	b.Term = s.number(`","term":`)
	b.Node = s.text(`,"node":"`, last.Node)
	b.Age = s.number(`","age":`)
	b.Seq = s.number(`,"seq":`)
	b.After = s.number(`,"after":`)
	b.Published = s.number(`,"published":`)
	b.Safe = s.number(`,"safe":`)
	b.Resets = s.number(`,"resets":`)
	if s.accept(`,"reset":{`) {
		b.Reset = &protocol.Range{From: s.number(`"from":`), To: s.number(`,"to":`)}
		s.expect(`}`)
	}
	b.Bundles = s.accept(`,"bundles":true`)
	if s.accept(`,"period"`) {
		b.Period = s.number(`:`)
	}
	if s.accept(`,"changed":{`) {
		b.Changed = &protocol.Summary{After: s.number(`"after":`)}
		if s.accept(`,"bits":"`) {
			b.Changed.Bits = s.base64()
		}
		s.expect(`}`)
	}
	if s.accept(`,"behind"`) {
		b.Behind = s.number(`:`)
	}
	b.Sent = s.number(`,"sent":`)
	if s.accept(`,"routes":{`) {
		_, s.rest, _ = bytes.Cut(s.rest, []byte(`}`))
	}
	return b, !s.failed && string(s.rest) == `}`
}

// beaconScanner consumes the JSON of a beacon from left to right. After a mismatch, its results
// mean nothing.
type beaconScanner struct {
	rest   []byte
	failed bool
}

// accept consumes prefix, and reports whether it was there.
func (s *beaconScanner) accept(prefix string) bool {
	if len(s.rest) < len(prefix) || string(s.rest[:len(prefix)]) != prefix {
		return false
	}
	s.rest = s.rest[len(prefix):]
	return true
}

func (s *beaconScanner) expect(prefix string) { s.failed = s.failed || !s.accept(prefix) }

// text consumes prefix and want, and returns want.
func (s *beaconScanner) text(prefix, want string) string {
	s.expect(prefix)
	s.expect(want)
	return want
}

// number consumes prefix and a number.
func (s *beaconScanner) number(prefix string) uint64 {
	s.expect(prefix)
	end := max(bytes.IndexAny(s.rest, ",}"), 0)
	n, err := strconv.ParseUint(string(s.rest[:end]), 10, 64)
	s.rest, s.failed = s.rest[end:], s.failed || err != nil
	return n
}

// base64 consumes the rest of a string, including its closing quote.
func (s *beaconScanner) base64() []byte {
	encoded, rest, _ := bytes.Cut(s.rest, []byte(`"`))
	decoded, err := base64.StdEncoding.AppendDecode([]byte{}, encoded)
	s.rest, s.failed = rest, s.failed || err != nil
	return decoded
}
