package fsm

import (
	"errors"
	"fmt"
	"math/bits"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// Commands and snapshots use the protobuf wire format, in one canonical form: fields in ascending
// order, each once, numbers as short as possible, nothing unknown. The package comment says why a
// replica must reject unknown fields. Generated protobuf code skips them, and allocates more than
// the rest of an apply. JSON, gob and msgpack have several encodings of the same value and are
// slower.

// fieldSet is a set of field numbers below 64. No message has higher ones.
type fieldSet uint64

func setOf(nums ...protowire.Number) fieldSet {
	var s fieldSet
	for _, n := range nums {
		s |= 1 << n
	}
	return s
}

func (s fieldSet) has(n protowire.Number) bool { return s&setOf(n) != 0 }

func (s fieldSet) first() int { return bits.TrailingZeros64(uint64(s)) }

func appendUint(dst []byte, num protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.VarintType), v)
}

func appendUnless0(dst []byte, num protowire.Number, v uint64) []byte {
	if v == 0 {
		return dst
	}
	return appendUint(dst, num, v)
}

// appendFlag appends a boolean field, which is absent if it is false.
func appendFlag(dst []byte, num protowire.Number, set bool) []byte {
	if !set {
		return dst
	}
	return appendUint(dst, num, 1)
}

func appendFixed32(dst []byte, num protowire.Number, v uint32) []byte {
	return protowire.AppendFixed32(protowire.AppendTag(dst, num, protowire.Fixed32Type), v)
}

func appendFixed(dst []byte, num protowire.Number, v uint64) []byte {
	return protowire.AppendFixed64(protowire.AppendTag(dst, num, protowire.Fixed64Type), v)
}

// appendTime appends nanoseconds since 1970. The field is absent for the zero time.
func appendTime(dst []byte, num protowire.Number, t time.Time) []byte {
	if t.IsZero() {
		return dst
	}
	return appendFixed(dst, num, uint64(t.UnixNano()))
}

func appendBytes[T string | []byte](dst []byte, num protowire.Number, v T) []byte {
	dst = protowire.AppendTag(dst, num, protowire.BytesType)
	return append(protowire.AppendVarint(dst, uint64(len(v))), v...)
}

// sizeUint returns the number of bytes that appendUint appends.
func sizeUint(num protowire.Number, v uint64) int {
	return protowire.SizeTag(num) + protowire.SizeVarint(v)
}

// sizeBytes returns the number of bytes that appendBytes appends for n bytes.
func sizeBytes(num protowire.Number, n int) int {
	return protowire.SizeTag(num) + protowire.SizeBytes(n)
}

var (
	errWireType   = errors.New("it has the wrong type")
	errNotMinimal = errors.New("a number is not minimally encoded")
)

// fields decodes a message in the protobuf wire format. It accepts only the canonical form (fields
// in ascending order, each once, with minimal varints), so re-encoding a message yields the same
// bytes.
//
//	for f := readFields(b); f.next(); {
//		switch f.num {
//		case 1:
//			x = f.uint()
//		default:
//			f.unknown()
//		}
//	}
//
// The first error ends the loop and is kept in err.
type fields struct {
	rest []byte
	num  protowire.Number
	typ  protowire.Type
	seen fieldSet
	err  error
}

func readFields(b []byte) *fields { return &fields{rest: b} }

// next advances to the next field. The caller must have read the previous field's value.
func (f *fields) next() bool {
	if f.err != nil || len(f.rest) == 0 {
		return false
	}
	num, typ, n := protowire.ConsumeTag(f.rest)
	switch {
	case n < 0:
		f.err = fmt.Errorf("after field %d: %w", f.num, protowire.ParseError(n))
		return false
	case n != protowire.SizeTag(num):
		f.err = fmt.Errorf("after field %d: %w", f.num, errNotMinimal)
		return false
	case num <= f.num:
		f.err = fmt.Errorf("field %d follows field %d; fields must be in ascending order, each once", num, f.num)
		return false
	}
	f.num, f.typ, f.rest = num, typ, f.rest[n:]
	f.seen |= setOf(num)
	return true
}

// skip skips the value of an unknown field.
func (f *fields) skip() {
	n := protowire.ConsumeFieldValue(f.num, f.typ, f.rest)
	if n < 0 {
		f.err = fmt.Errorf("field %d is unknown: %w", f.num, protowire.ParseError(n))
		return
	}
	f.rest = f.rest[n:]
}

func (f *fields) unknown() { f.err = fmt.Errorf("field %d is unknown", f.num) }

func (f *fields) uint() uint64 {
	v, n := protowire.ConsumeVarint(f.rest)
	f.consumed(protowire.VarintType, n, protowire.SizeVarint(v))
	return v
}

func (f *fields) fixed() uint64 {
	v, n := protowire.ConsumeFixed64(f.rest)
	f.consumed(protowire.Fixed64Type, n, protowire.SizeFixed64())
	return v
}

func (f *fields) fixed32() uint32 {
	v, n := protowire.ConsumeFixed32(f.rest)
	f.consumed(protowire.Fixed32Type, n, protowire.SizeFixed32())
	return v
}

// notZero is like uint, for a field that must be absent if it is 0.
func (f *fields) notZero() uint64 {
	v := f.uint()
	if v == 0 && f.err == nil {
		f.err = fmt.Errorf("field %d is 0; a zero field must be omitted", f.num)
	}
	return v
}

// time reads a field that appendTime wrote.
func (f *fields) time() time.Time { return time.Unix(0, int64(f.fixed())).UTC() }

// flag reads a field that appendFlag wrote.
func (f *fields) flag() bool {
	if v := f.uint(); v != 1 && f.err == nil {
		f.err = fmt.Errorf("field %d is %d; it must be 1 or absent", f.num, v)
	}
	return true
}

// bytes returns a slice of the message, not a copy.
func (f *fields) bytes() []byte {
	v, n := protowire.ConsumeBytes(f.rest)
	f.consumed(protowire.BytesType, n, protowire.SizeBytes(len(v)))
	return v
}

// consumed advances past a value of n bytes. It sets an error if the value is not of type typ, or
// is longer than its minimal encoding of want bytes.
func (f *fields) consumed(typ protowire.Type, n, want int) {
	switch {
	case f.typ != typ:
		f.err = fmt.Errorf("field %d: %w", f.num, errWireType)
	case n < 0:
		f.err = fmt.Errorf("field %d: %w", f.num, protowire.ParseError(n))
	case n != want:
		f.err = fmt.Errorf("field %d: %w", f.num, errNotMinimal)
	default:
		f.rest = f.rest[n:]
	}
}

// finish returns the message's first error. It also rejects a message that lacks a required field,
// or contains one that is neither required nor optional.
func (f *fields) finish(required, optional fieldSet) error {
	if f.err != nil {
		return f.err
	}
	if missing := required &^ f.seen; missing != 0 {
		return fmt.Errorf("field %d is missing", missing.first())
	}
	if extra := f.seen &^ (required | optional); extra != 0 {
		return fmt.Errorf("field %d does not belong here", extra.first())
	}
	return nil
}
