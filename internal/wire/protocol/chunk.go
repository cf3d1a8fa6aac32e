package protocol

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"strconv"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// Limits of the reply to a list or since request (kv.list, kv.since), which is sent in chunks.
const (
	ChunkBytes    = 64 << 10 // size of a chunk; one that holds a single entry may be larger
	MaxOpenChunks = 8        // chunks of a reply that may be unacknowledged
	MaxOpenBytes  = 1 << 20  // total size of the unacknowledged chunks; a single one may be larger
	// AckTime is how long the node waits for the next acknowledgement. The reply as a whole has
	// no time limit.
	AckTime     = 10 * time.Second
	ListingTime = time.Minute // how long the node keeps the state of an interrupted list, so that it can be resumed
)

// AckEnough is the payload of an acknowledgement with which a client ends a reply that it no
// longer needs.
const AckEnough = "enough"

// Chunk holds the headers of one chunk of a reply.
type Chunk struct {
	Revision uint64   // revision of the state that the reply shows, the same in all its chunks: [HeaderRev]
	Number   uint64   // position in the reply, from 1: [HeaderChunk]
	Last     bool     // whether this is the last chunk: [HeaderLast]
	Cluster  string   // ID of the cluster, or empty: [HeaderCluster]
	Encoding Encoding // of the payload: [HeaderEncoding]
	Forms    string   // of the entries; see [SetForms]
}

// Header returns c as NATS headers.
func (c Chunk) Header() nats.Header {
	h := nats.Header{
		HeaderRev:   {strconv.FormatUint(c.Revision, 10)},
		HeaderChunk: {strconv.FormatUint(c.Number, 10)},
	}
	if c.Last {
		h[HeaderLast] = []string{"true"}
	}
	if c.Cluster != "" {
		h[HeaderCluster] = []string{c.Cluster}
	}
	if c.Encoding != Text {
		h[HeaderEncoding] = []string{string(c.Encoding)}
	}
	SetForms(h, c.Forms)
	return h
}

// DecodeChunk decodes the headers of a chunk. The caller has checked that the message is not an
// error.
func DecodeChunk(m *nats.Msg) (c Chunk, err error) {
	if c.Revision, err = strconv.ParseUint(m.Header.Get(HeaderRev), 10, 64); err != nil {
		return Chunk{}, badChunk(m, HeaderRev)
	}
	if c.Number, err = strconv.ParseUint(m.Header.Get(HeaderChunk), 10, 64); err != nil || c.Number == 0 {
		return Chunk{}, badChunk(m, HeaderChunk)
	}
	switch last := m.Header.Get(HeaderLast); last {
	case "":
	case "true":
		c.Last = true
	default:
		return Chunk{}, badChunk(m, HeaderLast)
	}
	c.Encoding = Encoding(m.Header.Get(HeaderEncoding))
	switch c.Encoding {
	case Text, Binary, Snappy, Events:
	default:
		return Chunk{}, badChunk(m, HeaderEncoding)
	}
	c.Cluster, c.Forms = m.Header.Get(HeaderCluster), FormsOf(m.Header)
	return c, nil
}

func badChunk(m *nats.Msg, name string) error {
	return fmt.Errorf("nats: the message is not a chunk of a list: header %s is %q", name, m.Header.Get(name))
}

// Encoding is the format of the entries in a chunk.
type Encoding string

// The values of [HeaderEncoding].
const (
	// Text is the default; see [Change].
	Text Encoding = ""
	// Binary is cheaper to decode. An entry is a byte with its Op, then its Revision, its Time in
	// nanoseconds since 1970 or 0 if there is none, its TTL in nanoseconds, and finally Key and
	// Value, each after its length. All numbers are varints, as in package [binary], and only the
	// time is signed.
	Binary Encoding = "binary"
	// Snappy is up to [ChunkBytes] of Binary, compressed into a Snappy block.
	Snappy Encoding = "snappy"
	// Events replaces Binary in a replay. It is the format of a bundle, so [DecodeBundle] returns
	// every field.
	Events Encoding = "events"
)

// Decode yields the entries of a chunk. At a malformed entry it yields an error and stops. Unless
// the encoding is [Text], the values share memory, so retaining one pins the whole chunk.
func (c Chunk) Decode(data []byte) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		r := newReader(data, c.Forms)
		if c.Encoding == Snappy {
			var err error
			if r.rest, err = decompress(data); err != nil {
				yield(Change{}, fmt.Errorf("nats: cannot decompress the chunk: %w", err))
				return
			}
		}
		for n := 1; len(r.rest) > 0; n++ {
			var entry Change
			switch c.Encoding {
			case Text:
				entry = r.textChange()
			case Events:
				entry = ChangeOf(*r.event())
			default:
				entry = r.change()
			}
			if r.err != nil {
				yield(Change{}, fmt.Errorf("nats: entry %d of the chunk: %w", n, r.err))
				return
			}
			if !yield(entry, nil) {
				return
			}
		}
	}
}

// Change is an entry in the reply to a list or since request. In a list it is a key with its value;
// in the reply to a since request it is the newest change of a key. On the wire an entry is a line,
// the value, and a line feed:
//
//	put <revision> <time> <ttl> <length> <key>
//	delete <revision> <time> - 0 <key>
//	expire <revision> <time> - 0 <key>
//
// The key is in its subject form, which contains no whitespace. The length is that of the value in
// bytes. Each change has exactly one encoding.
type Change struct {
	Op       fanout.Op // Put, Delete or Expire; an old expiry is reported as Delete
	Key      string
	Value    []byte    // of a Put, never nil; nil for other operations
	Revision uint64    // of the change; never 0
	Time     time.Time // when the leader appended the change to its log, in UTC; zero if not known, "-" on the wire
	// TTL is the remaining TTL of a Put. It is 0, and "-" on the wire, if the key does not expire
	// or the time is not known.
	TTL time.Duration
	// Form is that of a Put. It is sent in [HeaderForms].
	form.Form
}

// ChangeOf returns the change that an event reports, without a TTL. It shares the event's value.
func ChangeOf(e fanout.Event) Change {
	return Change{Op: e.Op, Key: e.Key, Value: e.Value, Revision: e.Revision, Time: e.Time, Form: e.Form}
}

// EventOf returns a change as an event, without a previous value or revision. It shares the
// change's value.
func EventOf(c Change) fanout.Event {
	return fanout.Event{Op: c.Op, Key: c.Key, Value: c.Value, Revision: c.Revision, Time: c.Time, Form: c.Form}
}

// AppendChange appends the encoding of c to dst and returns the extended slice.
func AppendChange(dst []byte, c Change) []byte { return c.appendAs(dst, c.Op.String()) }

// appendAs appends the encoding, with op as its first field.
func (c Change) appendAs(dst []byte, op string) []byte {
	dst = append(append(dst, op...), ' ')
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
	dst = append(append(dst, fanout.SubjectForm(c.Key)...), '\n')
	return append(append(dst, c.Value...), '\n')
}

// textChange reads an entry in the encoding [Text]. It copies the value.
func (r *reader) textChange() (c Change) {
	f := r.form()
	if r.err == nil {
		c, r.rest, r.err = parseChange(r.rest)
	}
	c.Form = f
	return c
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

// parseLine parses the first line of an entry. It returns the length of the value that follows.
func (c *Change) parseLine(line []byte) (length uint64, err error) {
	fields := bytes.Split(line, []byte{' '})
	if len(fields) != 6 {
		return 0, fmt.Errorf("its line has %d fields, not 6", len(fields))
	}
	op, known := fanout.ParseOp(string(fields[0]))
	c.Op = op
	if !known || op > fanout.Expire {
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

// AppendBinaryChange is [AppendChange] for the encoding [Binary].
func AppendBinaryChange(dst []byte, c Change) []byte {
	dst = append(dst, byte(c.Op))
	dst = binary.AppendUvarint(dst, c.Revision)
	dst = appendTime(dst, c.Time)
	dst = binary.AppendUvarint(dst, uint64(c.TTL))
	return appendBytes(appendBytes(dst, c.Key), c.Value)
}

func (r *reader) change() (c Change) {
	c.Op = r.op()
	c.Revision = r.number(math.MaxUint64)
	c.Time = r.time()
	c.TTL = time.Duration(r.number(math.MaxInt64))
	c.Key, c.Value = r.keyAndValue(c.Op)
	c.Form = r.form()
	switch {
	case r.err != nil:
	case c.Revision == 0:
		r.err = errors.New("its revision is 0")
	case c.Op != fanout.Put && c.TTL > 0:
		r.err = fmt.Errorf("its operation is %v, but it has a TTL", c.Op)
	}
	return c
}

// Compress converts a chunk from [Binary] to [Snappy]. It returns false if the chunk is too large
// for that, or if compression saves less than a quarter.
func Compress(data []byte) (compressed []byte, ok bool) {
	if len(data) > ChunkBytes {
		return nil, false
	}
	compressed = s2.EncodeSnappy(nil, data)
	return compressed, len(compressed) <= len(data)*3/4
}

func decompress(data []byte) ([]byte, error) {
	if n, _ := s2.DecodedLen(data); n > ChunkBytes { // Decode reports the error
		return nil, fmt.Errorf("it expands to %d bytes; the limit is %d", n, ChunkBytes)
	}
	return s2.Decode(nil, data)
}
