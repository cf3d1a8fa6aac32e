package kvapi

import (
	"bytes"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
)

// FuzzLine compares the encoding of a line with encoding/json's.
func FuzzLine(f *testing.F) {
	for c := range 256 {
		f.Add(string([]byte{'k', byte(c)}), []byte{'a', byte(c), 'z'}, []byte{byte(255 - c)}, uint64(c))
	}
	for i, text := range []string{"", `{"a":"<b>\\"}`, "é\u2027\u2028\u2029\u202a😀", "\u2028", "\u0084\u0085\u0086Å\u0085", "\xe2\x80", "k\xe2"} {
		f.Add(text, []byte(text), []byte(text), uint64(i+1))
	}
	for offset := range 4 { // the boundaries of pieces fall at each byte of a character, and after the last character
		for _, rest := range []string{"😀", "\u2028\u0085😀z", "\xff" + strings.Repeat("z", pieceBytes)} {
			large := []byte(strings.Repeat("a", pieceBytes-offset) + rest)
			for _, other := range [][]byte{{}, {0xff}, bytes.Repeat([]byte("é"), pieceBytes)} {
				f.Add("k", large, other, uint64(1))
				f.Add("k", other, large, uint64(1))
			}
			f.Add("k", large, large, uint64(4))
			f.Add("k", []byte{}, large, uint64(7))
		}
	}
	f.Fuzz(func(t *testing.T, key string, value, prev []byte, n uint64) {
		if fanout.CheckKey(key) != nil {
			key = "k"
		}
		l := line{key: key, value: value, hasValue: n%7 != 0, revision: n, previous: n % 3}
		if n%2 == 0 {
			l.op, l.time, l.ttl = "put", time.Unix(0, int64(n%1e18)).UTC(), time.Duration(n%5)*time.Microsecond
		}
		fields := struct {
			Op       string    `json:"op,omitempty"`
			Key      string    `json:"key"`
			Value    *string   `json:"value,omitempty"`
			Base64   []byte    `json:"base64,omitempty"`
			Revision uint64    `json:"revision"`
			Previous uint64    `json:"prev_revision,omitempty"`
			Time     time.Time `json:"time,omitzero"`
			TTL      string    `json:"ttl,omitempty"`

			PrevPurged bool    `json:"prev_purged,omitempty"`
			PrevValue  *string `json:"prev_value,omitempty"`
			PrevBase64 []byte  `json:"prev_base64,omitempty"`
		}{Op: l.op, Key: fanout.SubjectForm(key), Revision: n, Previous: l.previous, Time: l.time}
		if l.hasValue && utf8.Valid(value) {
			fields.Value = new(string(value))
		} else if l.hasValue {
			fields.Base64 = value
		}
		switch {
		case n%4 == 0:
			l.prevPurged, fields.PrevPurged = n%8 == 0, n%8 == 0
		case utf8.Valid(prev):
			l.prevValue, fields.PrevValue = append([]byte{}, prev...), new(string(prev))
		default:
			l.prevValue, fields.PrevBase64 = prev, prev
		}
		if l.ttl != 0 {
			fields.TTL = l.ttl.String()
		}
		var want bytes.Buffer
		if err := jsonline.NewEncoder(&want).Encode(fields); err != nil {
			t.Fatal(err)
		}
		var got []byte
		for p := l.pieces(); p.left(); {
			got = p.appendNext(got)
		}
		if !bytes.Equal(got, want.Bytes()) {
			t.Errorf("got  %swant %s", got, &want)
		}
	})
}
