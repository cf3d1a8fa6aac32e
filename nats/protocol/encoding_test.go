package protocol

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/watchcast/watchcast/fanout"
)

func decodeChunk(e Encoding, data []byte) (changes []Change, err error) {
	for c, err := range e.Decode(data) {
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
		{Op: fanout.Put, Key: "a b\n\xff", Value: bytes.Repeat([]byte("v\n"), 500), Revision: 1 << 63, Time: time.Unix(1_700_000_000, 5).UTC(), TTL: time.Minute},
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
			t.Errorf("encoding %q: got %+v, %v", encoding, got, err)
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
