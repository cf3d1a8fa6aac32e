package protocol

import (
	"reflect"
	"slices"
	"testing"
	"unicode/utf8"
)

// TestUsualBatchesArePlain: they must not need encoding/json.
func TestUsualBatchesArePlain(t *testing.T) {
	want := []Operation{
		{Key: "a b", Value: []byte("<€>")},
		{Key: "empty", Value: []byte{}, IfRevision: new(uint64(0))},
		{Key: "gone", Delete: true, IfRevision: new(uint64(1 << 63))},
	}
	data, _ := EncodeBatch(want)
	if got, ok := decodePlainBatch(data); !ok || !reflect.DeepEqual(got, want) {
		t.Errorf("decodePlainBatch(%s) = %+v, %v; want %+v", data, got, ok, want)
	}
}

// TestPlainBatchesDecodeAsJSONDoes checks every batch that is one edit away from a plain one.
func TestPlainBatchesDecodeAsJSONDoes(t *testing.T) {
	plain := []byte(`[{"op":"put","key":"a","value":"1","if_rev":10},{"op":"delete","key":"b"}]` + "\n")
	edits := []string{`,"value":"1"`, `,"if_rev":1`, `,"key":"c"`, `\n`, `\"`, `\ud800`, "99999999999999999999"}
	for b := range byte(utf8.RuneSelf) {
		edits = append(edits, string(b))
	}
	for i := range plain {
		for _, edit := range append(edits, "") {
			for _, replaced := range []int{0, 1, len(`,"value":"1"`), len(plain)} {
				data := slices.Concat(plain[:i], []byte(edit), plain[min(i+replaced, len(plain)):])
				got, ok := decodePlainBatch(data)
				if want, err := decodeAnyBatch(data); ok && (err != nil || !reflect.DeepEqual(got, want)) {
					t.Fatalf("%q is decoded as %+v; want %+v, %v", data, got, want, err)
				}
			}
		}
	}
}
