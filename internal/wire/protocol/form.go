package protocol

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Headers that carry the form of a key. Each is omitted if its field is zero.
const (
	HeaderSetType     = "Kv-Type"        // in a put
	HeaderSetSpelling = "Kv-Spelling"    // in a put
	HeaderType        = "Watch-Type"     // in an event, and in the reply to a get over NATS and HTTP
	HeaderSpelling    = "Watch-Spelling" // like HeaderType
)

// SetForm sets the two headers with these names to the fields of f.
func SetForm(h map[string][]string, typ, spelling string, f form.Form) {
	if f.Type != 0 {
		h[typ] = []string{f.Type.String()}
	}
	if f.Spelling != 0 {
		h[spelling] = []string{f.Spelling.String()}
	}
}

// FormOf returns the form in the headers of an event, or of the reply to a get.
func FormOf(m *nats.Msg) (form.Form, error) {
	f, err := form.Parse(m.Header.Get(HeaderType), m.Header.Get(HeaderSpelling))
	if err != nil {
		return f, fmt.Errorf("nats: malformed message on %q: %w", m.Subject, err)
	}
	return f, nil
}

// CheckForm returns an [*Error] if an operation has a form although it is not a put.
func (o Operation) CheckForm() error {
	if o.Form != (form.Form{}) && !o.HasValue() {
		return &Error{CodeBadRequest, "only a put can have a type or a spelling; omit them"}
	}
	return nil
}

// HeaderForms holds the forms of the entries in a bundle or a chunk, whose payloads have no room for
// new fields. It is a varint of [form.Form.Pack] for each entry up to the last that has a form, all
// in base64 without padding.
const HeaderForms = "Watch-Forms"

// Forms collects the value of [HeaderForms]. The zero value is empty.
type Forms struct {
	packed []byte // up to the last entry with a form
	absent int    // entries after that
}

// Add appends the form of the next entry.
func (s *Forms) Add(f form.Form) {
	if f == (form.Form{}) {
		s.absent++
		return
	}
	s.packed = binary.AppendUvarint(append(s.packed, make([]byte, s.absent)...), f.Pack())
	s.absent = 0
}

// SizeWith returns an upper bound for the size of the header once f is added.
func (s *Forms) SizeWith(f form.Form) int {
	n := len(s.packed)
	if f != (form.Form{}) {
		n += s.absent + binary.MaxVarintLen32
	}
	if n == 0 {
		return 0
	}
	return len("NATS/1.0\r\n"+HeaderForms+": \r\n\r\n") + base64.RawStdEncoding.EncodedLen(n)
}

// Take returns the value of the header, or "" if no entry has a form, and empties s.
func (s *Forms) Take() string {
	text := base64.RawStdEncoding.EncodeToString(s.packed)
	*s = Forms{packed: s.packed[:0]}
	return text
}

// newReader returns a reader for a payload and the value of its [HeaderForms].
func newReader(data []byte, forms string) reader {
	r := reader{rest: data}
	if forms != "" {
		r.forms, r.err = base64.RawStdEncoding.DecodeString(forms)
	}
	return r
}

// form returns the form of the next entry.
func (r *reader) form() (f form.Form) {
	if len(r.forms) == 0 || r.err != nil {
		return f
	}
	packed := reader{rest: r.forms}
	if f, r.err = form.Unpack(packed.number(math.MaxUint64)); r.err == nil {
		r.forms, r.err = packed.rest, packed.err
	}
	return f
}
