package protocol

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"pgregory.net/rapid"
)

// TestBatchFileEncodings checks that a batch from a file decodes the same regardless of the
// encoding, newlines and case that an editor used.
func TestBatchFileEncodings(t *testing.T) {
	const text = "[\r\n{\"op\":\"PUT\",\"key\":\"a\",\"value\":\"€\"},\r\n{\"op\":\"Delete\",\"key\":\"b\"}]\r\n"
	var wide []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	want := []Operation{{Key: "a", Value: []byte("€")}, {Key: "b", Delete: true}}
	for how, saved := range map[string]string{"clean": text, "byte order mark": "\ufeff" + text, "UTF-16": string(wide)} {
		if got, err := DecodeBatch([]byte(saved)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: DecodeBatch() = %+v, %v; want %+v", how, got, err, want)
		}
	}
}

// TestBatchDecodingStopsAtLimit checks that decoding stops at the first operation above the limit.
func TestBatchDecodingStopsAtLimit(t *testing.T) {
	one := `{"op":"delete","key":"a"},`
	if got, err := DecodeBatch([]byte("[" + strings.TrimSuffix(strings.Repeat(one, MaxLargeOperations), ",") + "]")); err != nil ||
		len(got) != MaxLargeOperations {
		t.Errorf("DecodeBatch(%d operations) returned %d, %v; want all of them", MaxLargeOperations, len(got), err)
	}
	_, err := DecodeBatch([]byte("[" + strings.Repeat(one, MaxLargeOperations) + "{ this is no JSON"))
	if !errors.Is(err, &Error{Code: CodeBadRequest}) || !strings.Contains(err.Error(), "more than 4096 operations") {
		t.Errorf("DecodeBatch with a malformed operation past the limit = %v, want an error about the limit", err)
	}
}

// TestBatchEscapes checks that JSON escapes in keys and values are decoded as the JSON standard
// says.
func TestBatchEscapes(t *testing.T) {
	got, err := DecodeBatch([]byte(`[{"op":"put","key":"\ud83d\ude00","value":"\ud83d\uDE00\\\\ud800\\ud800\u00e9\n\"\ufffd"}]`))
	if err != nil {
		t.Fatal(err)
	}
	if key, value := "\U0001F600", "\U0001F600\\\\ud800\\ud800é\n\"\ufffd"; got[0].Key != key || string(got[0].Value) != value {
		t.Errorf("key %q, value %q; want %q and %q", got[0].Key, got[0].Value, key, value)
	}
}

// TestBatchEscapesModel checks that a value written in UTF-16 escapes is stored as the text that
// they stand for, and that one with half of a surrogate pair is rejected.
func TestBatchEscapesModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		units := rapid.SliceOf(rapid.SampledFrom([]uint16{0xd800, 0xdbff, 0xdc00, 0xdfff, 0xd7ff, 0xe000, 0xfffd, '\\', 'u'})).Draw(t, "units")
		var escapes strings.Builder
		for _, unit := range units {
			if unit == 'u' || unit == '\\' && rapid.Bool().Draw(t, "short") {
				escapes.WriteString(map[uint16]string{'u': "u", '\\': `\\`}[unit])
				continue
			}
			fmt.Fprintf(&escapes, rapid.SampledFrom([]string{`\u%04x`, `\u%04X`}).Draw(t, "form"), unit)
		}
		want := utf16.Decode(units)
		text := slices.Equal(utf16.Encode(want), units)
		switch got, err := DecodeBatch([]byte(`[{"op":"put","key":"k","value":"` + escapes.String() + `"}]`)); {
		case text && (err != nil || string(got[0].Value) != string(want)):
			t.Fatalf("DecodeBatch of the value %s = %+v, %v; want %q", &escapes, got, err, string(want))
		case !text && !errors.Is(err, &Error{Code: CodeBadRequest}):
			t.Fatalf("DecodeBatch of the invalid UTF-16 %s = %+v, %v; want CodeBadRequest", &escapes, got, err)
		}
	})
}

// TestBatchFields checks that text in a value is not mistaken for a field, and that two
// operations may have the same fields.
func TestBatchFields(t *testing.T) {
	got, err := DecodeBatch([]byte("[ {\n\"op\" :\"put\",\"key\":\"key\",\"value\":\"{\\\"key\\\":1,\\\"key\\\":\\\\\"} ,{\"o\\u0070\":\"put\",\"key\":\"op\",\"base64\":[49,50],\"if_rev\":null}]"))
	if err != nil {
		t.Fatal(err)
	}
	if len(got) != 2 || got[0].Key != "key" || string(got[0].Value) != `{"key":1,"key":\` || got[1].Key != "op" || string(got[1].Value) != "12" {
		t.Errorf("the batch was decoded as %+v", got)
	}
}

// TestBatchFieldsModel checks that a batch is rejected if and only if an operation has a field
// twice or one with an upper-case letter.
func TestBatchFieldsModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fields := rapid.SliceOf(rapid.SampledFrom([]string{"op", "key", "value", "if_rev", "ttl", "Op", "KEY", "valuE", "If_Rev", "ttL"})).Draw(t, "fields")
		given, wrong := map[string]bool{"op": true, "key": true, "value": true}, false
		text := `[{"op":"put","key":"a","value":"b"`
		for _, f := range fields {
			wrong = wrong || given[f] || f != strings.ToLower(f)
			given[f] = true
			text += fmt.Sprintf(`, %q :%s`, f, map[string]string{"op": `"put"`, "key": `"a"`, "value": `"\\\""`, "if_rev": "7", "ttl": `"1s"`}[strings.ToLower(f)])
		}
		if _, err := DecodeBatch([]byte(text + "}]")); wrong != errors.Is(err, &Error{Code: CodeBadRequest}) {
			t.Fatalf("DecodeBatch(%s}]) = %v; want CodeBadRequest: %t", text, err, wrong)
		}
	})
}

// FuzzParseOperations checks that any input is either rejected with a code, or decoded to
// well-formed operations that do not change when it is decoded again.
func FuzzParseOperations(f *testing.F) {
	f.Add([]byte(batchExample))
	f.Add([]byte(`[{"op":"put","key":"%00","base64":""}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := DecodeBatch(data)
		if err != nil {
			if coded := (*Error)(nil); !errors.As(err, &coded) || coded.Code == 0 || got != nil {
				t.Fatalf("decoding %q returned %v, %v; want no operations and an error with a code", data, got, err)
			}
			return
		}
		for _, o := range got {
			if o.Key == "" || o.Delete != (o.Value == nil) {
				t.Fatalf("decoding %q returned the malformed operation %+v", data, o)
			}
		}
		if again, err := DecodeBatch(data); err != nil || !reflect.DeepEqual(again, got) {
			t.Fatalf("%q was decoded as %+v, then as %+v", data, got, again)
		}
	})
}
