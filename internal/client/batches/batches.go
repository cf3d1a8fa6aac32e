// Package batches writes any number of operations as a sequence of batches, and retries a rejected
// batch in smaller ones.
package batches

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// MaxBytes limits the keys and values in a batch of [Stream], so that other clients can write in
// between. Larger values are written alone.
const MaxBytes = 256 << 10

// Size returns the bytes of operations that count toward [MaxBytes].
func Size(operations []protocol.Operation) (size int) {
	for _, o := range operations {
		size += len(o.Key) + len(o.Value)
	}
	return size
}

// IsSingleWrite reports whether operations are sent as a put or a delete, instead of a batch. That
// needs no right to batches, and allows a value that is too large for one.
func IsSingleWrite(operations []protocol.Operation) bool {
	return len(operations) == 1 && operations[0].Kind == protocol.OpWrite
}

// A Sender applies one batch, which it must not retain. With an error, it returns how to retry the
// batch.
type Sender func(batch []protocol.Operation) (Retry, error)

// Retry is how to retry a rejected batch. A single operation is never retried.
type Retry int

const (
	Never    Retry = iota
	InHalves       // to fit a size limit, or to find the operation that fails
	OneByOne       // for a user who may not send the batch
)

// Stream groups operations into batches without duplicate keys, and passes each to [Write]. It
// stops at the first error, which may come from operations. If progress is not nil, it receives the
// number of written operations after each batch.
func Stream(operations iter.Seq2[protocol.Operation, error], send Sender, progress func(written int)) (written int, err error) {
	var batch []protocol.Operation
	size, keys := 0, make(map[string]bool, protocol.MaxOperations)
	flush := func() error {
		n, err := Write(batch, send)
		written += n
		if n > 0 && progress != nil {
			progress(written)
		}
		clear(batch)
		clear(keys)
		batch, size = batch[:0], 0
		return err
	}
	for o, err := range operations {
		length := len(o.Key) + len(o.Value)
		if err == nil && (keys[o.Key] || len(batch) == protocol.MaxOperations || size+length > MaxBytes) {
			err = flush()
		}
		if err != nil {
			return written, err
		}
		batch, size = append(batch, clone(o)), size+length
		keys[o.Key] = true
	}
	err = flush()
	return written, err
}

// clone copies an operation, because an iterator may reuse its memory, as bufio.Scanner does.
func clone(o protocol.Operation) protocol.Operation {
	o.Value = bytes.Clone(o.Value)
	if o.IfRevision != nil {
		o.IfRevision = new(*o.IfRevision)
	}
	return o
}

// UnlessWhole yields operations, unless they can be written as one batch. It holds them back while
// they are few enough, on different keys and within maxBytes. If they end there, it passes them to
// write, and yields them only if that returns neither done nor an error.
func UnlessWhole(
	operations iter.Seq2[protocol.Operation, error], maxBytes int, write func([]protocol.Operation) (done bool, err error),
) iter.Seq2[protocol.Operation, error] {
	return func(yield func(protocol.Operation, error) bool) {
		var held []protocol.Operation
		fits, size, keys := true, 0, make(map[string]bool)
		release := func() bool {
			for _, o := range held {
				if !yield(o, nil) {
					return false
				}
			}
			held = nil
			return true
		}
		for o, err := range operations {
			if err != nil {
				yield(o, err)
				return
			}
			size += len(o.Key) + len(o.Value)
			fits = fits && len(held) < protocol.MaxLargeOperations && size <= maxBytes && !keys[o.Key]
			if fits {
				held, keys[o.Key] = append(held, clone(o)), true
			} else if !release() || !yield(o, nil) {
				return
			}
		}
		if len(held) == 0 {
			return
		}
		switch done, err := write(held); {
		case err != nil:
			yield(protocol.Operation{}, err)
		case !done:
			release()
		}
	}
}

// LongPart is the length of the batches in which [Unordered] sends most of a large write.
const LongPart = 9 * protocol.MaxOperations

// maxInFlight is how many batches [Unordered] sends at a time. They share disk syncs and round
// trips, so their events reach a watcher together, and must fit in its default buffer.
const maxInFlight = 3

// Unordered is like [Stream] for deletes of different keys, whose order does not matter. It calls
// send concurrently, with batches of [LongPart] if it can. Once it has seen an error it starts no
// more batches. It waits for those in flight, and counts all operations that were written.
func Unordered(operations iter.Seq2[protocol.Operation, error], send Sender) (written int, err error) {
	type result struct {
		written int
		err     error
	}
	results := make(chan result, maxInFlight)
	inFlight, window := 0, 1 // the window grows with each result, so that a rejection is not multiplied
	collect := func() {
		r := <-results
		written, err = written+r.written, cmp.Or(err, r.err)
		inFlight, window = inFlight-1, min(window+1, maxInFlight)
	}
	start := func(batch []protocol.Operation) {
		limit := window
		if len(batch) < LongPart { // only a long one stretches a watcher's small buffer
			limit = min(window, 2)
		}
		for inFlight >= limit {
			collect()
		}
		if err != nil {
			return
		}
		inFlight++
		go func() {
			n, err := writePart(batch, send)
			results <- result{n, err}
		}()
	}
	var part []protocol.Operation
	var readErr error
	for o, failure := range operations {
		if readErr = failure; readErr != nil || err != nil {
			break
		}
		if part = append(part, o); len(part) == LongPart {
			start(part)
			part = make([]protocol.Operation, 0, LongPart)
		}
	}
	for batch := range slices.Chunk(part, protocol.MaxOperations) {
		if readErr == nil || len(batch) == protocol.MaxOperations { // the caller may continue the write
			start(batch)
		}
	}
	for inFlight > 0 {
		collect()
	}
	return written, cmp.Or(err, readErr)
}

// writePart is [Write], but first tries to send a [LongPart] as one batch.
func writePart(part []protocol.Operation, send Sender) (written int, err error) {
	if len(part) == LongPart && Size(part) <= MaxBytes {
		switch retry, err := send(part); {
		case err == nil:
			return len(part), nil
		case retry == Never:
			return 0, err
		}
	}
	return Write(part, send)
}

// Write sends operations in order, in batches of [protocol.MaxOperations] whatever their size, so
// that they are atomic if they can be. It stops at the first error that is not retried, and returns
// how many operations were written before it.
func Write(operations []protocol.Operation, send Sender) (written int, err error) {
	return write(operations, protocol.MaxOperations, send)
}

func write(operations []protocol.Operation, length int, send Sender) (written int, err error) {
	for batch := range slices.Chunk(operations, length) {
		n := 0
		retry, err := send(batch)
		switch {
		case err == nil:
			n = len(batch)
		case len(batch) == 1:
		case retry == InHalves:
			n, err = write(batch, (len(batch)+1)/2, send)
		case retry == OneByOne:
			n, err = write(batch, 1, send)
		}
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// OnlyRenews reports whether a batch renews keys and changes nothing, so that it may use the room
// that is reserved for renewals.
func OnlyRenews(operations []protocol.Operation) bool {
	return !slices.ContainsFunc(operations, func(o protocol.Operation) bool { return o.Kind != protocol.OpRenew })
}
