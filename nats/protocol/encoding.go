package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/watchcast/watchcast/fanout"
)

// Encoding is the format of the entries in a chunk.
type Encoding string

// The values of [HeaderEncoding].
const (
	// Text is the default; see [Change].
	Text Encoding = ""
	// Binary is cheaper to decode. An entry is a byte with its Op, then its Revision, its Time in nanoseconds since 1970
	// or 0 if there is none, its TTL in nanoseconds, and finally Key and Value, each after its length. All numbers are
	// varints, as in package [binary], and only the time is signed.
	Binary Encoding = "binary"
	// Snappy is up to [ChunkBytes] of Binary, compressed into a Snappy block.
	Snappy Encoding = "snappy"
)

// AppendBinaryChange is [AppendChange] for the encoding [Binary].
func AppendBinaryChange(dst []byte, c Change) []byte {
	dst = append(dst, byte(c.Op))
	dst = binary.AppendUvarint(dst, c.Revision)
	dst = appendTime(dst, c.Time)
	dst = binary.AppendUvarint(dst, uint64(c.TTL))
	return appendBytes(appendBytes(dst, c.Key), c.Value)
}

// Compress converts a chunk from [Binary] to [Snappy]. It returns false if the chunk is too large for that, or if
// compression saves less than a quarter.
func Compress(data []byte) (compressed []byte, ok bool) {
	if len(data) > ChunkBytes {
		return nil, false
	}
	compressed = s2.EncodeSnappy(nil, data)
	return compressed, len(compressed) <= len(data)*3/4
}

// Decode yields the entries of a chunk. At a malformed entry it yields an error that says what is wrong, and stops.
// Unless the encoding is [Text], the values share memory, so keeping one keeps the whole chunk.
func (e Encoding) Decode(data []byte) iter.Seq2[Change, error] {
	if e == Text {
		return DecodeChanges(data)
	}
	return func(yield func(Change, error) bool) {
		r := reader{rest: data}
		if e == Snappy {
			var err error
			if r.rest, err = decompress(data); err != nil {
				yield(Change{}, fmt.Errorf("nats: cannot decompress the chunk: %w", err))
				return
			}
		}
		for n := 1; len(r.rest) > 0; n++ {
			c := r.change()
			if r.err != nil {
				yield(Change{}, fmt.Errorf("nats: entry %d of the chunk: %w", n, r.err))
				return
			}
			if !yield(c, nil) {
				return
			}
		}
	}
}

func decompress(data []byte) ([]byte, error) {
	if n, _ := s2.DecodedLen(data); n > ChunkBytes { // Decode reports the error
		return nil, fmt.Errorf("it expands to %d bytes; the limit is %d", n, ChunkBytes)
	}
	return s2.Decode(nil, data)
}

func (r *reader) change() (c Change) {
	c.Op = r.op()
	c.Revision = r.number(math.MaxUint64)
	c.Time = r.time()
	c.TTL = time.Duration(r.number(math.MaxInt64))
	c.Key, c.Value = r.keyAndValue(c.Op)
	switch {
	case r.err != nil:
	case c.Revision == 0:
		r.err = errors.New("its revision is 0")
	case c.Op != fanout.Put && c.TTL > 0:
		r.err = fmt.Errorf("its operation is %v, but it has a TTL", c.Op)
	}
	return c
}
