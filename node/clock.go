package node

import "github.com/watchcast/watchcast/internal/wire/protocol"

// Clock implements [service.Store].
func (s store) Clock() (protocol.Reading, bool) {
	t := s.term
	if t == nil {
		t, _ = s.node.currentTerm()
	}
	if t == nil {
		return protocol.Reading{}, false
	}
	return t.proposer.Clock(), true
}
