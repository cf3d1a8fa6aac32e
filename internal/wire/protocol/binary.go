package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

func appendTime(b []byte, t time.Time) []byte {
	if t.IsZero() {
		return append(b, 0)
	}
	return binary.AppendVarint(b, t.UnixNano())
}

func appendBytes[T string | []byte](b []byte, field T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(field))), field...)
}

// largeValue is the smallest value that a decoder avoids copying.
const largeValue = 4 << 10

// detach returns a value that can be retained without pinning the rest of its payload, whose size
// is given. It copies the value, unless the value is large and makes up most of the payload.
func detach(value []byte, payload int) []byte {
	if n := len(value); n >= largeValue && n >= payload-payload/8 {
		return value[:n:n]
	}
	c := make([]byte, len(value))
	copy(c, value)
	return c
}

// reader reads the fields of a payload. After the first error it returns zero values.
type reader struct {
	rest           []byte
	forms, layouts []byte // the rest of [HeaderForms] and [HeaderLayouts], decoded
	err            error
}

var errTruncated = errors.New("it is truncated, or a number is out of range")

// op reads the first field of an entry. The caller must check that r.rest is not empty.
func (r *reader) op() fanout.Op {
	op := fanout.Op(r.rest[0])
	r.rest = r.rest[1:]
	return op
}

func (r *reader) number(limit uint64) uint64 {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 || v > limit {
		r.err, r.rest = errTruncated, nil
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

func (r *reader) time() time.Time {
	v, n := binary.Varint(r.rest)
	if n <= 0 {
		r.err, r.rest = errTruncated, nil
		return time.Time{}
	}
	r.rest = r.rest[n:]
	if v == 0 {
		return time.Time{}
	}
	return time.Unix(0, v).UTC()
}

func (r *reader) bytes() []byte {
	n := r.number(uint64(len(r.rest)))
	if n > uint64(len(r.rest)) { // the length prefix consumed some of the remaining bytes
		r.err, r.rest = errTruncated, nil
		return nil
	}
	b := r.rest[:n]
	r.rest = r.rest[n:]
	return b
}

// keyAndValue reads the last two fields of an entry, and checks them against its operation. The
// value shares the memory of the payload.
func (r *reader) keyAndValue(op fanout.Op) (key string, value []byte) {
	key, value = string(r.bytes()), r.bytes()
	switch {
	case r.err != nil:
	case op < fanout.Put || op > fanout.Expire:
		r.err = fmt.Errorf("its operation is %d", op)
	case key == "":
		r.err = errors.New("it has no key")
	case op == fanout.Put:
		return key, value[:len(value):len(value)]
	case len(value) > 0:
		r.err = fmt.Errorf("its operation is %v, but it has a value", op)
	}
	return key, nil
}
