package raftwatch

import "github.com/watchcast/watchcast/internal/wire/protocol"

// Clock implements [service.Store].
func (store) Clock() (protocol.Reading, bool) { return protocol.Reading{}, false }
