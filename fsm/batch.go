package fsm

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/fanout"
)

// MaxBatch is the maximum number of commands in a batch. All replicas need the same value, so it is
// not an option.
const MaxBatch = 128

func appendBatch(batch []Command) []byte {
	dst := make([]byte, 0, batchSize(batch))
	var message []byte
	for _, c := range batch {
		message = c.appendMessage(slices.Grow(message[:0], c.encodedSize()))
		dst = append(protowire.AppendVarint(dst, uint64(len(message))), message...)
	}
	return dst
}

// batchSize estimates the length of the encoded batch; see [Command.encodedSize].
func batchSize(batch []Command) (n int) {
	for i := range batch {
		n += protowire.SizeBytes(batch[i].encodedSize())
	}
	return n
}

func parseBatch(data []byte) (batch []Command, err error) {
	for len(data) > 0 {
		message, n := protowire.ConsumeBytes(data)
		switch {
		case n < 0:
			return nil, fmt.Errorf("command %d of the batch: %w", len(batch), protowire.ParseError(n))
		case n != protowire.SizeBytes(len(message)):
			return nil, fmt.Errorf("command %d of the batch: %w", len(batch), errNotMinimal)
		case len(batch) == MaxBatch:
			return nil, fmt.Errorf("the batch has more than %d commands", MaxBatch)
		}
		var c Command
		switch err := c.parseMessage(message); {
		case err != nil:
			return nil, fmt.Errorf("command %d of the batch: %w", len(batch), err)
		case c.Author.Name != "":
			return nil, fmt.Errorf("command %d of the batch has its own author", len(batch))
		case !c.Op.inBatch():
			return nil, fmt.Errorf("command %d of the batch: operation %d is not allowed in a batch", len(batch), c.Op)
		}
		batch, data = append(batch, c), data[n:]
	}
	return batch, nil
}

// batch carries out a checked batch as a whole, or nothing of it. It appends the events to events.
func (s *store) batch(batch []Command, events []*fanout.Event, at moment) ([]*fanout.Event, error) {
	for i := range batch {
		if err := s.allows(&batch[i]); err != nil {
			return events, err
		}
	}
	before := len(events)
	for i := range batch {
		events = s.change(&batch[i], events, at)
	}
	numberBatch(events[before:])
	return events, nil
}

// numberBatch sets Batch and BatchSize of the events of one revision.
func numberBatch(events []*fanout.Event) {
	if len(events) <= 1 {
		return
	}
	for i, e := range events {
		e.Batch, e.BatchSize = uint32(i), uint32(len(events))
	}
}
