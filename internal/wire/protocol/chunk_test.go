package protocol

import (
	"bytes"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"
	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
)

// anyChange generates an entry that a state machine could produce.
func anyChange() *rapid.Generator[Change] {
	return rapid.Custom(func(t *rapid.T) Change {
		c := Change{
			Op:       rapid.SampledFrom([]fanout.Op{fanout.Put, fanout.Put, fanout.Delete, fanout.Expire}).Draw(t, "op"),
			Key:      anyKey().Draw(t, "key"),
			Revision: rapid.Uint64Min(1).Draw(t, "revision"),
		}
		if rapid.Bool().Draw(t, "timed") {
			c.Time = time.Unix(0, rapid.Int64().Draw(t, "time")).In(time.FixedZone("", 60*rapid.IntRange(-720, 720).Draw(t, "zone")))
		}
		if c.Op == fanout.Put {
			c.Value = append([]byte{}, rapid.OneOf(
				rapid.SliceOf(rapid.Byte()),
				rapid.SliceOf(rapid.SampledFrom([]byte("put 1 - \n"))),
			).Draw(t, "value")...)
			c.TTL = time.Duration(rapid.Int64Min(0).Draw(t, "ttl"))
		}
		return c
	})
}

func wantSameChange(t rapid.TB, got, want Change) {
	t.Helper()
	if got.Op != want.Op || got.Key != want.Key || got.Revision != want.Revision || got.TTL != want.TTL ||
		!got.Time.Equal(want.Time) || got.Time.Location() != time.UTC || !bytes.Equal(got.Value, want.Value) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
	if isPut := want.Op == fanout.Put; (got.Value != nil) != isPut {
		t.Fatalf("a %v has the value %#v, want a non-nil value exactly for puts", want.Op, got.Value)
	}
}

func TestChangesRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.SliceOfN(anyChange(), 0, 5).Draw(t, "changes")
		var data []byte
		for _, c := range want {
			data = AppendChange(data, c)
		}
		n := 0
		for got, err := range (Chunk{}).Decode(data) {
			if err != nil || n == len(want) {
				t.Fatalf("entry %d of %d: %+v, %v", n, len(want), got, err)
			}
			wantSameChange(t, got, want[n])
			n++
		}
		if n != len(want) {
			t.Fatalf("%d of %d entries were decoded", n, len(want))
		}
	})
}

// TestChangeOnTheWire checks the format that docs/reference/protocol.md documents.
func TestChangeOnTheWire(t *testing.T) {
	at := time.Date(2026, 2, 3, 4, 5, 6, 700, time.UTC)
	for _, c := range []struct {
		change Change
		want   string
	}{
		{Change{Op: fanout.Put, Key: "a.b", Value: []byte("x\ny"), Revision: 7, Time: at, TTL: 90 * time.Second}, "put 7 2026-02-03T04:05:06.0000007Z 1m30s 3 a.b\nx\ny\n"},
		{Change{Op: fanout.Put, Key: "a b", Value: []byte{}, Revision: 8}, "put 8 - - 0 a%20b\n\n"},
		{Change{Op: fanout.Delete, Key: "k", Revision: 9}, "delete 9 - - 0 k\n\n"},
		{Change{Op: fanout.Expire, Key: "k", Revision: 10, Time: at}, "expire 10 2026-02-03T04:05:06.0000007Z - 0 k\n\n"},
	} {
		if got := string(AppendChange(nil, c.change)); got != c.want {
			t.Errorf("AppendChange(%+v) = %q, want %q", c.change, got, c.want)
		}
	}
}

// TestValuesAreCopies checks that a decoded value does not share memory with the chunk.
func TestValuesAreCopies(t *testing.T) {
	data := AppendChange(nil, Change{Op: fanout.Put, Key: "k", Value: []byte("v"), Revision: 1})
	for c := range (Chunk{}).Decode(data) {
		clear(data)
		if string(c.Value) != "v" || cap(c.Value) != 1 {
			t.Errorf("the value is %q with capacity %d, want v with capacity 1", c.Value, cap(c.Value))
		}
	}
}

func TestBadChunks(t *testing.T) {
	const good = "put 1 - - 1 k\nv\n"
	for _, c := range []struct{ data, want string }{
		{"put 1 - - 1 k", "its first line has no newline"},
		{strings.Repeat("x", maxLine) + "\n\n", "its first line has no newline"},
		{"put 1 - - 1\nv\n", "its line has 5 fields, not 6"},
		{"put 1 - - 1 k \nv\n", "its line has 7 fields, not 6"},
		{"put 1 - - 2 k\nv\n", "its value should be 2 bytes plus a newline; 2 bytes are left"},
		{"put 1 - - 1 k\nvv", "no newline follows the 1 bytes"},
		{"put 1 - - 18446744073709551615 k\nv\n", "its value should be 18446744073709551615 bytes"},
		{"put 1 - - 18446744073709551616 k\nv\n", "length is"},
		{"put 1 - - 01 k\nv\n", "length is"},
		{"put 1 - - -1 k\nv\n", "length is"},
		{"put 0 - - 1 k\nv\n", "revision is"},
		{"put +1 - - 1 k\nv\n", "revision is"},
		{"put 01 - - 1 k\nv\n", "revision is"},
		{"Put 1 - - 1 k\nv\n", "operation is"},
		{"reset 1 - - 0 k\n\n", "operation is"},
		{"put 1 0001-01-01T00:00:00Z - 1 k\nv\n", "time is"},
		{"put 1 2026-02-03T04:05:06+01:00 - 1 k\nv\n", "time is"},
		{"put 1 2026-02-03T04:05:06.10Z - 1 k\nv\n", "time is"},
		{"put 1 - 0s 1 k\nv\n", "TTL is"},
		{"put 1 - -1s 1 k\nv\n", "TTL is"},
		{"put 1 - 60s 1 k\nv\n", "TTL is"},
		{"delete 1 - 1s 0 k\n\n", "TTL is"},
		{"delete 1 - - 1 k\nv\n", "length is"},
		{"put 1 - - 1 a..b\nv\n", "is not the subject of this key"},
		{"put 1 - - 1 \nv\n", "it is empty"},
	} {
		entries, last := 0, error(nil)
		for _, err := range (Chunk{}).Decode([]byte(good + c.data)) {
			if last != nil {
				t.Fatalf("%q: Decode continued after the error %v", c.data, last)
			}
			last = err
			if err == nil {
				entries++
			}
		}
		if last == nil || !strings.HasPrefix(last.Error(), "nats: entry 2 of the chunk: ") || !strings.Contains(last.Error(), c.want) || entries != 1 {
			t.Errorf("%q: decoded %d entries and then failed with %v, want 1 entry and then %q", c.data, entries, last, c.want)
		}
	}
}

// FuzzParseChanges checks that any input that decodes is re-encoded to the same bytes.
func FuzzParseChanges(f *testing.F) {
	f.Add([]byte("put 7 2026-02-03T04:05:06.0000007Z 1m30s 3 a.b\nx\ny\ndelete 9 - - 0 k\n\n"))
	f.Add([]byte("expire 10 2026-02-03T04:05:06Z - 0 a%20b\n\nput 8 - - 0 k\n\n"))
	f.Add([]byte("put 1 - - 18446744073709551615 k\nv\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		var back []byte
		for c, err := range (Chunk{}).Decode(data) {
			if err != nil {
				return
			}
			back = AppendChange(back, c)
		}
		if !bytes.Equal(back, data) {
			t.Errorf("a round trip changed %q to %q", data, back)
		}
	})
}

func TestChunkHeaders(t *testing.T) {
	for _, want := range []Chunk{{0, 1, true, "", Text, ""}, {7, 1, false, "c", Binary, "CQ"}, {math.MaxUint64, math.MaxUint64, true, "", Snappy, ""}} {
		if got, err := DecodeChunk(&nats.Msg{Header: want.Header()}); err != nil || got != want {
			t.Errorf("%+v was decoded as %+v, %v", want, got, err)
		}
	}
	for _, name := range []string{HeaderRev, HeaderChunk, HeaderLast, HeaderEncoding} {
		for _, bad := range []string{"0", "-1", "x", "18446744073709551616", "TRUE"} {
			if name == HeaderRev && bad == "0" {
				continue
			}
			m := &nats.Msg{Header: Chunk{Revision: 7, Number: 1}.Header()}
			m.Header.Set(name, bad)
			if _, err := DecodeChunk(m); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("DecodeChunk with %s set to %q = %v, want an error that mentions the header", name, bad, err)
			}
		}
	}
}

// TestLongestEntryFits checks that the longest key with the longest value fits into one message.
func TestLongestEntryFits(t *testing.T) {
	const headroom = 4 << 10 // difference between the longest value and the NATS server's maximum payload
	c := Change{
		Op: fanout.Put, Key: strings.Repeat(" ", fanout.MaxKeyBytes), Value: make([]byte, 8<<20),
		Revision: math.MaxUint64, Time: time.Unix(0, math.MaxInt64), TTL: math.MaxInt64,
	}
	m := &nats.Msg{
		Subject: "x",
		Header:  Chunk{math.MaxUint64, math.MaxUint64, true, strings.Repeat("c", 36), Binary, "/////38"}.Header(),
		Data:    AppendChange(nil, c),
	}
	if n := m.Size() - len(m.Subject) - len(c.Value); n > headroom {
		t.Errorf("a chunk has %d bytes in addition to the value; the limit is %d", n, headroom)
	}
	if n := bytes.IndexByte(AppendChange(nil, c), '\n'); n > maxLine {
		t.Errorf("the line has %d bytes; the limit is %d", n, maxLine)
	}
}

func decodeChunk(e Encoding, data []byte) (changes []Change, err error) {
	for c, err := range (Chunk{Encoding: e}).Decode(data) {
		if err != nil {
			return changes, err
		}
		changes = append(changes, c)
	}
	return changes, nil
}

// TestEncodingsAgree: all encodings carry the same entries.
func TestEncodingsAgree(t *testing.T) {
	want := []Change{
		{
			Op:       fanout.Put,
			Key:      "a b\n\xff",
			Value:    bytes.Repeat([]byte("v\n"), 500),
			Revision: 1 << 63,
			Time:     time.Unix(1_700_000_000, 5).UTC(),
			TTL:      time.Minute,
		},
		{Op: fanout.Put, Key: "empty", Value: []byte{}, Revision: 2},
		{Op: fanout.Delete, Key: "deleted", Revision: 3},
		{Op: fanout.Expire, Key: "expired", Revision: 4, Time: time.Unix(-1, 0).UTC()},
	}
	var text, binary []byte
	for _, c := range want {
		text, binary = AppendChange(text, c), AppendBinaryChange(binary, c)
	}
	compressed, ok := Compress(binary)
	if !ok {
		t.Fatal("a repetitive chunk was not compressed")
	}
	for encoding, data := range map[Encoding][]byte{Text: text, Binary: binary, Snappy: compressed} {
		if got, err := decodeChunk(encoding, data); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("encoding %q: got %+v, %v; want %+v", encoding, got, err, want)
		}
	}
}

func TestMalformedBinaryChunks(t *testing.T) {
	entry := func(c Change) []byte { return AppendBinaryChange(nil, c) }
	good := entry(Change{Op: fanout.Put, Key: "k", Value: []byte("value"), Revision: 1})
	for n := 1; n < len(good); n++ {
		if got, err := decodeChunk(Binary, good[:n]); err == nil {
			t.Errorf("the first %d bytes were decoded as %+v", n, got)
		}
	}
	for want, data := range map[string][]byte{
		"its revision is 0":  entry(Change{Op: fanout.Put, Key: "k"}),
		"it has no key":      entry(Change{Op: fanout.Put, Revision: 1}),
		"its operation is 0": entry(Change{Key: "k", Revision: 1}),
		"it has a TTL":       entry(Change{Op: fanout.Delete, Key: "k", Revision: 1, TTL: 1}),
		"it has a value":     entry(Change{Op: fanout.Delete, Key: "k", Revision: 1, Value: []byte("v")}),
	} {
		if _, err := decodeChunk(Binary, data); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	for want, data := range map[string][]byte{"the limit is": s2.EncodeSnappy(nil, make([]byte, ChunkBytes+1)), "corrupt": {0xff}} {
		if _, err := decodeChunk(Snappy, data); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestCompressDeclines(t *testing.T) {
	noise := make([]byte, 1000)
	rand.NewChaCha8([32]byte{}).Read(noise)
	for name, data := range map[string][]byte{"noise": noise, "more than a client accepts": make([]byte, ChunkBytes+1)} {
		if _, ok := Compress(data); ok {
			t.Errorf("%s was compressed", name)
		}
	}
}
