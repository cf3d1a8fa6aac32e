package protocol

import (
	"bytes"
	"slices"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// decodePlainBatch decodes the usual output of [EncodeBatch] in a fraction of the time of
// encoding/json: puts and deletes, perhaps conditional, whose strings have no escapes. It returns
// false for anything else, valid or not. data must be valid UTF-8.
func decodePlainBatch(data []byte) (operations []Operation, ok bool) {
	r := plainReader{rest: data}
	operations = make([]Operation, 0, min(bytes.Count(data, []byte(`{"op"`)), MaxLargeOperations))
	for separator := "["; r.skip(separator); separator = "," {
		o, ok := r.operation()
		if !ok || len(operations) == MaxLargeOperations {
			return nil, false
		}
		operations = append(operations, o)
	}
	return operations, len(operations) > 0 && r.skip("]") && (len(r.rest) == 0 || string(r.rest) == "\n")
}

// plainReader holds the rest of the input of [decodePlainBatch].
type plainReader struct{ rest []byte }

func (r *plainReader) operation() (o Operation, ok bool) {
	if o.Delete = r.skip(`{"op":"delete","key":"`); !o.Delete && !r.skip(`{"op":"put","key":"`) {
		return o, false
	}
	subject, ok := r.text()
	key, err := fanout.ParseSubjectForm(string(subject))
	if o.Key = key; !ok || err != nil || o.Delete == r.skip(`,"value":"`) {
		return o, false
	}
	if !o.Delete {
		value, ok := r.text()
		if !ok {
			return o, false
		}
		o.Value = bytes.Clone(value)
	}
	if r.skip(`,"if_rev":`) {
		digits := r.rest[:max(0, bytes.IndexAny(r.rest, ",}"))]
		revision, err := parseDecimal(digits)
		if err != nil {
			return o, false
		}
		o.IfRevision, r.rest = &revision, r.rest[len(digits):]
	}
	if !o.Delete && r.skip(`,"type":"`) {
		if name, ok := r.text(); !ok || o.Type.UnmarshalText(name) != nil {
			return o, false
		}
	}
	o.SetBlank(!o.Delete && r.skip(`,"blank":true`))
	if !o.Delete && r.skip(`,"spelling":"`) {
		if name, ok := r.text(); !ok || o.Spelling.UnmarshalText(name) != nil {
			return o, false
		}
	}
	if !o.Delete && r.skip(`,"place":"`) {
		var place form.Place
		if name, ok := r.text(); !ok || place.UnmarshalText(name) != nil {
			return o, false
		}
		o.SetPlace(place)
	}
	return o, r.skip("}")
}

// skip consumes text if that comes next, and reports whether it does.
func (r *plainReader) skip(text string) (found bool) {
	r.rest, found = bytes.CutPrefix(r.rest, []byte(text))
	return found
}

// text consumes the rest of a string, with its closing quote.
func (r *plainReader) text() (text []byte, ok bool) {
	text, r.rest, ok = bytes.Cut(r.rest, []byte{'"'})
	return text, ok && !slices.ContainsFunc(text, func(b byte) bool { return b < ' ' || b == '\\' })
}
