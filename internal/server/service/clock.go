package service

import (
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// clock formats the store's cluster time for replies. Those within one millisecond share the
// result.
type clock struct {
	store Store
	last  atomic.Pointer[formattedReading]
}

type formattedReading struct {
	reading protocol.Reading
	header  [1]string
}

// header returns the values of [protocol.HeaderClock], which must not be modified. It returns nil
// if c is nil or the store has no clock.
func (c *clock) header() []string {
	if c == nil {
		return nil
	}
	reading, ok := c.store.Clock()
	if !ok {
		return nil
	}
	reading.Time = reading.Time.Truncate(time.Millisecond)
	last := c.last.Load()
	if last == nil || last.reading != reading {
		last = &formattedReading{reading, [1]string{reading.String()}}
		c.last.Store(last)
	}
	return last.header[:]
}
