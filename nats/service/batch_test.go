package service_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
)

func TestServiceBatch(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	batch := `[{"op":"put","key":"a","value":"text","if_rev":0}, {"op":"put","key":"b.%2Ec","base64":"AP8="}, {"op":"put","key":"d","value":""}]`
	if got := k.Request("kv.batch", batch, nil); got != (kvtest.Answer{Revision: 1}) {
		t.Fatalf("a batch: %+v", got)
	}
	for key, want := range map[string]string{"a": "text", "b.%2Ec": "\x00\xff", "d": ""} {
		if got := k.Request("kv.get."+key, "", nil); got != (kvtest.Answer{Value: want, Revision: 1}) {
			t.Errorf("%s is %+v, want %q", key, got, want)
		}
	}
	got := k.Request("kv.batch", `[{"op":"delete","key":"d"},{"op":"put","key":"a","value":"late","if_rev":7}]`, nil)
	if got.Code != protocol.CodeConflict {
		t.Errorf("a condition that does not hold: %+v", got)
	}
	if got := k.Request("kv.get.d", "", nil); got.Code != 0 {
		t.Errorf("a batch that was refused has deleted: %+v", got)
	}
	if got := k.Request("kv.batch", `[{"op":"delete","key":"d"}]`, nil); got != (kvtest.Answer{Revision: 2}) {
		t.Errorf("a delete: %+v", got)
	}
}

// TestServiceRefusesBadBatches checks that a malformed batch is not proposed, and gets an error
// of one line that says what is wrong.
func TestServiceRefusesBadBatches(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for name, c := range map[string]struct{ payload, says string }{
		"nothing":            {"", "send ["},
		"no JSON":            {"hello", "send ["},
		"an object":          {`{"op":"put","key":"a","value":""}`, "send ["},
		"cut short":          {`[{"op":"put","key":"a","value":""}`, "send ["},
		"two batches":        {`[] []`, "unexpected data"},
		"an unknown field":   {`[{"op":"put","key":"a","value":"","ttl":5}]`, "ttl"},
		"no operation":       {`[{"key":"a","value":""}]`, "put, delete, renew or check"},
		"another operation":  {`[{"op":"delete","key":"b"},{"op":"get","key":"a"}]`, "operation 1"},
		"no key":             {`[{"op":"delete"}]`, "key"},
		"a malformed key":    {`[{"op":"delete","key":"a%zz"}]`, "key"},
		"no value":           {`[{"op":"put","key":"a"}]`, "one value"},
		"two values":         {`[{"op":"put","key":"a","value":"","base64":"AA=="}]`, "one value"},
		"a value to delete":  {`[{"op":"delete","key":"a","value":""}]`, "no value"},
		"a bad base64":       {`[{"op":"put","key":"a","base64":"!"}]`, "base64"},
		"not UTF-8":          {"[{\"op\":\"put\",\"key\":\"a\",\"value\":\"\xff\"}]", "UTF-8"},
		"half of a pair":     {`[{"op":"put","key":"a","value":"x\ud83d"}]`, `\ud83d, an unpaired surrogate; send binary values as base64`},
		"the other half":     {`[{"op":"put","key":"a","value":"\\\uDE00\ud83d\ude00"}]`, `\uDE00, an unpaired surrogate`},
		"halves in disorder": {`[{"op":"put","key":"a","value":"\ude00\ud83d"}]`, `\ude00, an unpaired surrogate`},
		"half, and text":     {`[{"op":"put","key":"a","value":"\ud83dude00"}]`, `\ud83d, an unpaired surrogate`},
		"half in a key":      {`[{"op":"put","key":"a\ud800","value":""}]`, `\ud800, an unpaired surrogate`},
		"a bad condition":    {`[{"op":"delete","key":"a","if_rev":-1}]`, "if_rev"},
		"a condition twice":  {`[{"op":"delete","key":"b"},{"op":"delete","key":"a","if_rev":7,"if_rev":null}]`, `operation 1 of the batch has the field "if_rev" twice; specify it once`},
		"one in other case":  {`[{"op":"delete","key":"a","if_rev":7,"IF_REV":null}]`, `operation 0 of the batch has the unknown field "IF_REV"; write "if_rev"`},
		"other case alone":   {`[{"op":"delete","\u212aey":"a"}]`, `write "key"`},
		"one in escapes":     {`[{"op":"delete","key":"a","if_rev":7 , "if\u005frev" : null}]`, `the field "if_rev" twice`},
		"behind a quote":     {`[{"op":"put","key":"a","value":"\\\"{","base64":null,"if_rev":7,"if_rev":null}]`, `the field "if_rev" twice`},
		"a condition's text": {`[{"op":"delete","key":"b"},{"op":"delete","key":"a","if_rev":"1"}]`, "operation 1: if_rev is a string, but should be a non-negative integer"},
		"a value's number":   {`[{"op":"put","key":"a","value":1}]`, "value is a number, but should be a string"},
		"a name alone":       {`["a"]`, "it is a string, but should be an object"},
	} {
		got := k.Request("kv.batch", c.payload, nil)
		if got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, c.says) || strings.Contains(got.Text, "\n") {
			t.Errorf("%s: got %+v, want 400 that says %s", name, got, c.says)
		}
	}
	if got := k.Request("kv.batch", `[]`, nats.Header{protocol.HeaderIfRev: {"1"}}); got.Code != protocol.CodeBadRequest {
		t.Errorf("a condition of all: %+v", got)
	}
	if calls := k.Backend.Writes(); len(calls) != 0 {
		t.Errorf("proposed: %v", calls)
	}
	long := `[{"op":"delete","key":"` + strings.Repeat("k", 2000) + `"}]`
	if got := k.Request("kv.batch", long, nil); got.Code != protocol.CodeTooLarge {
		t.Errorf("a key too long: %+v", got)
	}
}
