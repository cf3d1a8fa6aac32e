package fsm

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
)

// Checked returns a reader that passes a snapshot through and checks its checksum. It is for
// callers that copy a snapshot without decoding it. If the checksum is wrong at the end of in, Read
// returns an error that wraps [ErrCorruptSnapshot] instead of [io.EOF]. Nothing else is checked.
func Checked(in io.Reader) io.Reader { return &checkedReader{in: in} }

const checksumBytes = 4

// checkedReader keeps the last bytes out of the sum, because they may be the checksum. Nothing
// before it says where the checksum begins.
type checkedReader struct {
	in   io.Reader
	sum  uint32
	tail []byte // the last bytes read, not included in the sum yet
}

func (r *checkedReader) Read(b []byte) (int, error) {
	n, err := r.in.Read(b)
	r.add(b[:n])
	if err == io.EOF {
		err = r.end()
	}
	return n, err
}

func (r *checkedReader) add(b []byte) {
	r.tail = append(r.tail, b...)
	if over := len(r.tail) - checksumBytes; over > 0 {
		r.sum = crc32.Update(r.sum, castagnoli, r.tail[:over])
		r.tail = append(r.tail[:0], r.tail[over:]...)
	}
}

func (r *checkedReader) end() error {
	if len(r.tail) < checksumBytes {
		return fmt.Errorf("%w: it ends before a checksum", ErrCorruptSnapshot)
	}
	if have := binary.LittleEndian.Uint32(r.tail); have != r.sum {
		return fmt.Errorf("%w: its checksum is %08x, but its content hashes to %08x", ErrCorruptSnapshot, have, r.sum)
	}
	return io.EOF
}
