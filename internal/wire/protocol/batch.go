package protocol

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/sizes"
)

// wireOperation is an element of the JSON array in which a batch is sent.
type wireOperation struct {
	Op          string  `json:"op"`                 // see [Operation.Name]
	Key         string  `json:"key,omitempty"`      // in its subject form
	Value       *string `json:"value,omitempty"`    // the value of a put, if it is text
	Base64      []byte  `json:"base64,omitempty"`   // the value of a put, if it is not text
	IfRev       *uint64 `json:"if_rev,omitempty"`   // like the header Kv-If-Rev
	TTL         *string `json:"ttl,omitempty"`      // of a put, like the header Kv-TTL
	KeepTTL     bool    `json:"keep_ttl,omitempty"` // of a put, like the header Kv-Keep-TTL
	form.Fields         // of a put, like the headers Kv-Type, Kv-Blank, Kv-Spelling and Kv-Place
	Purge       bool    `json:"purge,omitempty"` // of a delete, like the header Kv-Purge
	Match       *string `json:"match,omitempty"` // of an unchanged, instead of Key
	Since       *uint64 `json:"since,omitempty"` // of an unchanged, instead of IfRev
}

const batchExample = `[{"op":"put","key":"a","value":"1"},{"op":"delete","key":"b","if_rev":7}]`

// Limits on the number of operations in a batch.
const (
	// MaxOperations is the size of the batches into which clients split a larger write.
	MaxOperations = sizes.Batch // 128
	// MaxLargeOperations is the most that a node accepts.
	MaxLargeOperations = sizes.LargeBatch // 4,096
)

// EncodeBatch returns the payload of a batch request, which [DecodeBatch] decodes. It returns an
// [*Error] if a key or a prefix is not valid.
func EncodeBatch(operations []Operation) ([]byte, error) {
	wire := make([]wireOperation, len(operations))
	for i, one := range operations {
		if err := one.checkTarget(); err != nil {
			return nil, err
		}
		wire[i] = one.wire()
	}
	var data bytes.Buffer
	e := json.NewEncoder(&data)
	e.SetEscapeHTML(false) // escapes would only make the message longer
	if err := e.Encode(wire); err != nil {
		return nil, fmt.Errorf("nats: batch: %w", err)
	}
	return data.Bytes(), nil
}

// checkTarget returns an [*Error] if the operation's key or prefix cannot be encoded.
func (o Operation) checkTarget() error {
	if o.Kind > OpUnchanged {
		return &Error{CodeBadRequest, fmt.Sprintf("a batch cannot have an operation of kind %d; use the constants", o.Kind)}
	}
	if o.Kind != OpUnchanged {
		if err := fanout.CheckKey(o.Key); err != nil {
			return KeyError(err)
		}
		return nil
	}
	if _, err := parsePrefix(o.Match()); err != nil || o.IfRevision == nil {
		return &Error{CodeBadRequest, fmt.Sprintf(`the condition on the prefix %.100q is incomplete; set IfRevision, and set Key to a prefix with its dot, such as "app.", or to "" for all keys`, o.Key)}
	}
	return nil
}

// wire returns the operation as it is sent. [wireOperation.decode] is the inverse.
func (o Operation) wire() wireOperation {
	w := wireOperation{Op: o.Name(), KeepTTL: o.KeepTTL, Purge: o.Purge, Fields: o.Fields()}
	if o.Kind == OpUnchanged {
		w.Match, w.Since = new(o.Match()), o.IfRevision
	} else {
		w.Key, w.IfRev = o.Match(), o.IfRevision
	}
	switch {
	case !o.HasValue():
	case shorterAsText(o.Value):
		text := string(o.Value)
		w.Value = &text
	default:
		w.Base64 = o.Value
	}
	if o.TTL != 0 {
		ttl := o.TTL.String()
		w.TTL = &ttl
	}
	return w
}

// shorterAsText reports whether value can be sent as a JSON string that is not longer than its
// base64 form. JSON may need six bytes for a control character.
func shorterAsText(value []byte) bool {
	size := len(value)
	for _, b := range value {
		switch {
		case b == '"' || b == '\\' || '\b' <= b && b <= '\r' && b != '\v':
			size++ // for the backslash
		case b < ' ':
			size += len(`\u0000`) - 1
		}
	}
	for _, separator := range []string{"\u2028", "\u2029"} {
		size += bytes.Count(value, []byte(separator)) * (len(`\u2028`) - len(separator))
	}
	return size <= base64.StdEncoding.EncodedLen(len(value)) && utf8.Valid(value)
}

// DecodeBatch decodes the payload of a batch request. It returns an [*Error] if the payload is
// malformed. Decoding stops at the first operation above [MaxLargeOperations], because one message
// has room for hundreds of thousands. The store checks the rest, such as the lengths of keys
// and values.
func DecodeBatch(data []byte) ([]Operation, error) {
	data, err := textfile.Decode(data) // editors save files with a byte order mark
	if err != nil {
		// encoding/json replaces bytes that are not UTF-8 without an error.
		return nil, &Error{CodeBadRequest, "the batch is not UTF-8; encode it as UTF-8, and send binary values as base64"}
	}
	if operations, ok := decodePlainBatch(data); ok {
		return operations, nil
	}
	return decodeAnyBatch(data)
}

func decodeAnyBatch(data []byte) ([]Operation, error) {
	wire, err := decodeOperations(data)
	if err != nil {
		return nil, err
	}
	if half := jsonerr.UnpairedSurrogate(data); half != "" {
		return nil, &Error{CodeBadRequest, fmt.Sprintf("the batch contains %s, an unpaired surrogate; send binary values as base64, and write other bytes of a key as %%FF, for example", half)}
	}
	operations := make([]Operation, len(wire))
	for i, w := range wire {
		o, err := w.decode()
		if coded := (*Error)(nil); errors.As(err, &coded) {
			return nil, &Error{coded.Code, fmt.Sprintf("operation %d of the batch: %s", i, coded.Description)}
		}
		operations[i] = o
	}
	if err := checkFields(data); err != nil {
		return nil, err
	}
	return operations, nil
}

func decodeOperations(data []byte) (wire []wireOperation, err error) {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	switch start, err := d.Token(); {
	case err != nil:
		return nil, badBatch("the batch cannot be parsed: %v", jsonerr.Plain(err))
	case start != json.Delim('['):
		return nil, badBatch("the batch cannot be parsed: it is not an array")
	}
	for d.More() {
		if len(wire) == MaxLargeOperations {
			return nil, &Error{CodeBadRequest, fmt.Sprintf("the batch has more than %d operations; split it", MaxLargeOperations)}
		}
		var o wireOperation
		if err := d.Decode(&o); err != nil {
			return nil, badBatch("the batch cannot be parsed: operation %d: %v", len(wire), jsonerr.Plain(err))
		}
		wire = append(wire, o)
	}
	if _, err := d.Token(); err != nil {
		return nil, badBatch("the batch cannot be parsed: %v", jsonerr.Plain(err))
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, badBatch("unexpected data after the batch")
	}
	return wire, nil
}

func badBatch(format string, args ...any) *Error {
	return &Error{CodeBadRequest, fmt.Sprintf(format, args...) + "; send " + batchExample}
}

func (w wireOperation) decode() (Operation, error) {
	i := slices.IndexFunc(shapes, func(f shape) bool { return f.name == strings.ToLower(w.Op) })
	if i < 0 {
		return Operation{}, &Error{CodeBadRequest, fmt.Sprintf("op is %.20q; use put, delete, renew, check or unchanged", w.Op)}
	}
	f, twice := &shapes[i], w.Value != nil && w.Base64 != nil
	if twice || !f.value.allows(w.Value != nil || w.Base64 != nil) || !f.ttl.allows(w.TTL != nil) || !f.ifRev.allows(w.IfRev != nil) {
		return Operation{}, &Error{CodeBadRequest, f.usage}
	}
	if w.Purge && !f.kind.Delete {
		return Operation{}, &Error{CodeBadRequest, "only a delete can purge; remove the field purge"}
	}
	o := f.kind
	o.Value, o.KeepTTL, o.Purge, o.Form = w.Base64, w.KeepTTL, w.Purge, w.Form()
	var err error
	if o.Key, o.IfRevision, err = w.target(f); err != nil {
		return Operation{}, err
	}
	if w.Value != nil {
		o.Value = []byte(*w.Value)
	}
	if w.TTL != nil {
		ttl, ok := ParseTTL(*w.TTL)
		if !ok {
			return Operation{}, &Error{CodeBadRequest, fmt.Sprintf("ttl is %.40q; use a %s", *w.TTL, TTLForm)}
		}
		o.TTL = ttl
	}
	return o, cmp.Or(o.CheckKeepTTL(), o.CheckForm())
}

// target returns the key or prefix of an operation of the shape f, and the revision of its condition.
func (w wireOperation) target(f *shape) (key string, revision *uint64, err error) {
	if f.kind.Kind == OpUnchanged {
		if w.Key != "" || w.Match == nil || w.Since == nil {
			return "", nil, &Error{CodeBadRequest, f.usage}
		}
		key, err = parsePrefix(*w.Match)
		return key, w.Since, err
	}
	if w.Match != nil || w.Since != nil {
		return "", nil, &Error{CodeBadRequest, "only an unchanged takes match and since; use key and if_rev"}
	}
	if key, err = fanout.ParseSubjectForm(w.Key); err != nil {
		return "", nil, KeyError(err)
	}
	return key, w.IfRev, nil
}

// fields are the JSON field names of a [wireOperation].
var fields = []string{"op", "key", "value", "base64", "if_rev", "ttl", "keep_ttl", "type", "blank", "spelling", "place", "purge", "match", "since"}

// checkFields rejects a batch in which an operation has a duplicate field, or a field name in the
// wrong case. encoding/json accepts both and uses the last value, which could silently drop a
// condition (if_rev).
//
// Decode the batch first: checkFields assumes that data is a valid array of flat objects with no
// unknown fields.
func checkFields(data []byte) error {
	var seen uint                     // a bit for each field of the current operation
	operation, start, end := -1, 0, 0 // data[start:end] is the last string
	for i := 0; i < len(data); i++ {  // a json.Decoder's tokens would cost more than decoding the batch did
		switch data[i] {
		case '{':
			operation, seen = operation+1, 0
		case '"':
			for start, i = i, i+1; data[i] != '"'; i++ {
				if data[i] == '\\' {
					i++
				}
			}
			end = i + 1
		case ':':
			name := unquote(data[start:end])
			field := slices.Index(fields, name)
			switch {
			case field < 0:
				return &Error{CodeBadRequest, fmt.Sprintf("operation %d of the batch has the unknown field %q; write %s", operation, name, suggestField(name))}
			case seen&(1<<field) != 0:
				return &Error{CodeBadRequest, fmt.Sprintf("operation %d of the batch has the field %q twice; specify it once", operation, name)}
			}
			seen |= 1 << field
		}
	}
	return nil
}

// unquote decodes a valid JSON string.
func unquote(quoted []byte) string {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return string(quoted[1 : len(quoted)-1])
	}
	var s string
	_ = json.Unmarshal(quoted, &s) // it was decoded before
	return s
}

// suggestField returns the quoted field name that equals name when case is ignored.
func suggestField(name string) string {
	for _, f := range fields {
		if strings.EqualFold(f, name) {
			return strconv.Quote(f)
		}
	}
	return "one of " + strings.Join(fields, ", ")
}
