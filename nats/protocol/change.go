package protocol

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// Change is an entry in the reply to a list or since request. In a list it is a key with its value; in the
// reply to a since request it is the newest change of a key. On the wire an entry is a line, the value, and a
// line feed:
//
//	put <revision> <time> <ttl> <length> <key>
//	delete <revision> <time> - 0 <key>
//	expire <revision> <time> - 0 <key>
//
// The key is in its subject form, which contains no whitespace. The length is that of the value in bytes.
// Each change has exactly one encoding.
type Change struct {
	Op       fanout.Op // Put, Delete or Expire; an old expiry is reported as Delete
	Key      string
	Value    []byte    // of a Put, never nil; nil for other operations
	Revision uint64    // of the change; never 0
	Time     time.Time // when the leader appended the change to its log, in UTC; zero if not known, "-" on the wire
	// TTL is the remaining TTL of a Put. It is 0, and "-" on the wire, if the key does not expire or the time
	// is not known.
	TTL time.Duration
}

// AppendChange appends the encoding of c to dst and returns the extended slice.
func AppendChange(dst []byte, c Change) []byte {
	dst = append(c.appendLine(dst), '\n')
	dst = append(dst, c.Value...)
	return append(dst, '\n')
}

// appendLine appends the first line of the encoding, without the line feed.
func (c Change) appendLine(dst []byte) []byte {
	dst = append(append(dst, c.Op.String()...), ' ')
	dst = append(strconv.AppendUint(dst, c.Revision, 10), ' ')
	if c.Time.IsZero() {
		dst = append(dst, "- "...)
	} else {
		dst = append(c.Time.UTC().AppendFormat(dst, time.RFC3339Nano), ' ')
	}
	if c.TTL == 0 {
		dst = append(dst, "- "...)
	} else {
		dst = append(append(dst, c.TTL.String()...), ' ')
	}
	dst = append(strconv.AppendInt(dst, int64(len(c.Value)), 10), ' ')
	return append(dst, fanout.SubjectForm(c.Key)...)
}

// DecodeChanges yields the entries of a chunk. At a malformed entry it yields an error that says
// what is wrong, and stops. Values are copied, so keeping one does not keep the whole chunk in
// memory.
func DecodeChanges(data []byte) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for n, rest := 1, data; len(rest) > 0; n++ {
			var c Change
			var err error
			if c, rest, err = parseChange(rest); err != nil {
				yield(Change{}, fmt.Errorf("nats: entry %d of the chunk: %w", n, err))
				return
			}
			if !yield(c, nil) {
				return
			}
		}
	}
}

// maxLine is an upper bound for the first line of an entry: the longest key with every byte
// escaped, and ample room for the other fields.
const maxLine = 3*fanout.MaxKeyBytes + 256

// parseChange decodes the first entry of data and returns the data after it.
func parseChange(data []byte) (c Change, rest []byte, err error) {
	line, _, found := bytes.Cut(data[:min(len(data), maxLine)], []byte{'\n'})
	if !found {
		return Change{}, nil, errors.New("its first line has no newline")
	}
	rest = data[len(line)+1:]
	length, err := c.parseLine(line)
	if err != nil {
		return Change{}, nil, err
	}
	if length >= uint64(len(rest)) {
		return Change{}, nil, fmt.Errorf("its value should be %d bytes plus a newline; %d bytes are left", length, len(rest))
	}
	if rest[length] != '\n' {
		return Change{}, nil, fmt.Errorf("no newline follows the %d bytes of its value", length)
	}
	if c.Op == fanout.Put {
		c.Value = append(make([]byte, 0, length), rest[:length]...)
	}
	return c, rest[length+1:], nil
}

// parseLine is the inverse of appendLine. It returns the length of the value that follows the
// line.
func (c *Change) parseLine(line []byte) (length uint64, err error) {
	fields := bytes.Split(line, []byte{' '})
	if len(fields) != 6 {
		return 0, fmt.Errorf("its line has %d fields, not 6", len(fields))
	}
	op, known := fanout.ParseOp(string(fields[0]))
	if c.Op = op; !known || op > fanout.Expire {
		return 0, badField("operation", fields[0])
	}
	if c.Revision, err = parseDecimal(fields[1]); err != nil || c.Revision == 0 {
		return 0, badField("revision", fields[1])
	}
	if string(fields[2]) != "-" {
		var ok bool
		if c.Time, ok = parseTime(string(fields[2])); !ok || c.Time.IsZero() {
			return 0, badField("time", fields[2])
		}
	}
	if string(fields[3]) != "-" {
		c.TTL, err = time.ParseDuration(string(fields[3]))
		if err != nil || c.TTL <= 0 || c.Op != fanout.Put || c.TTL.String() != string(fields[3]) {
			return 0, badField("TTL", fields[3])
		}
	}
	if length, err = parseDecimal(fields[4]); err != nil || length > 0 && c.Op != fanout.Put {
		return 0, badField("length", fields[4])
	}
	if c.Key, err = fanout.ParseSubjectForm(string(fields[5])); err != nil {
		return 0, err
	}
	return length, nil
}

func badField(name string, value []byte) error {
	return fmt.Errorf("%s is %.40q", name, value)
}

// parseDecimal parses a decimal number without leading zeros.
func parseDecimal(text []byte) (uint64, error) {
	n, err := strconv.ParseUint(string(text), 10, 64)
	if err == nil && len(text) > 1 && text[0] == '0' {
		return 0, strconv.ErrSyntax
	}
	return n, err
}
