package protocol

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Headers that carry the form of a key. Each is omitted if its field is zero.
const (
	HeaderSetType     = "Kv-Type"        // in a put
	HeaderSetSpelling = "Kv-Spelling"    // in a put
	HeaderSetBlank    = "Kv-Blank"       // in a put, with the value "true"
	HeaderSetPlace    = "Kv-Place"       // in a put
	HeaderType        = "Watch-Type"     // in an event, and in the reply to a get over NATS and HTTP
	HeaderSpelling    = "Watch-Spelling" // like HeaderType
	HeaderBlank       = "Watch-Blank"    // like HeaderType, with the value "true"
	HeaderPlace       = "Watch-Place"    // like HeaderType
)

// FormHeaders names the headers of a form in one kind of message.
type FormHeaders struct{ typ, spelling, blank, place string }

// The headers of a put, and those of an event or the reply to a get.
var (
	PutForm  = FormHeaders{HeaderSetType, HeaderSetSpelling, HeaderSetBlank, HeaderSetPlace}
	ReadForm = FormHeaders{HeaderType, HeaderSpelling, HeaderBlank, HeaderPlace}
)

// Set sets the headers for the fields of f that are not zero.
func (names FormHeaders) Set(h map[string][]string, f form.Form) {
	if f.Type != 0 {
		h[names.typ] = []string{f.Type.String()}
	}
	if f.Spelling != 0 {
		h[names.spelling] = []string{f.Spelling.String()}
	}
	if f.IsBlank() {
		h[names.blank] = []string{"true"}
	}
	if f.Place() != 0 {
		h[names.place] = []string{f.Place().String()}
	}
}

// FormOf returns the form in the headers of an event, or of the reply to a get.
func FormOf(m *nats.Msg) (form.Form, error) {
	f, err := form.Parse(m.Header.Get(HeaderType), m.Header.Get(HeaderSpelling))
	var place form.Place
	if text := m.Header.Get(HeaderPlace); text != "" && err == nil {
		err = place.UnmarshalText([]byte(text))
	}
	if err != nil {
		return f, fmt.Errorf("nats: malformed message on %q: %w", m.Subject, err)
	}
	f.SetBlank(m.Header.Get(HeaderBlank) == "true")
	f.SetPlace(place)
	return f, nil
}

// CheckForm returns an [*Error] if an operation has a form although it is not a put.
func (o Operation) CheckForm() error {
	if o.Form != (form.Form{}) && !o.HasValue() {
		return &Error{CodeBadRequest, "only a put can have a type, a spelling or a place; omit them"}
	}
	return nil
}

// Headers that hold the forms of the entries in a bundle or a chunk, whose payloads have no room for
// new fields. Each is a varint for every entry up to the last whose number is not 0, all in base64
// without padding. They divide [form.Form.Pack] at [form.LayoutShift].
const (
	HeaderForms   = "Watch-Forms"   // the types and spellings; clients of 0.21 reject any other bit
	HeaderLayouts = "Watch-Layouts" // the rest
)

// Forms collects the values of [HeaderForms] and [HeaderLayouts]. The zero value is empty.
type Forms struct{ forms, layouts column }

// Add appends the form of the next entry.
func (s *Forms) Add(f form.Form) {
	base, layout := splitForm(f)
	s.forms.add(base)
	s.layouts.add(layout)
}

// SizeWith returns an upper bound for the size of the headers once f is added.
func (s *Forms) SizeWith(f form.Form) int {
	base, layout := splitForm(f)
	return s.forms.sizeWith(HeaderForms, base) + s.layouts.sizeWith(HeaderLayouts, layout)
}

// Take returns the forms for [SetForms], or "" if no entry has one, and empties s.
func (s *Forms) Take() string { return joinColumns(s.forms.take(), s.layouts.take()) }

// SetForms sets the headers for a result of [Forms.Take].
func SetForms(h nats.Header, forms string) {
	base, layouts, _ := strings.Cut(forms, " ")
	if base != "" {
		h[HeaderForms] = []string{base}
	}
	if layouts != "" {
		h[HeaderLayouts] = []string{layouts}
	}
}

// FormsOf is the inverse of [SetForms].
func FormsOf(h nats.Header) string { return joinColumns(h.Get(HeaderForms), h.Get(HeaderLayouts)) }

func joinColumns(base, layouts string) string {
	if layouts == "" {
		return base
	}
	return base + " " + layouts
}

func splitForm(f form.Form) (base, layout uint64) {
	packed := f.Pack()
	return packed & maxBaseForm, packed >> form.LayoutShift
}

const (
	maxBaseForm = 1<<form.LayoutShift - 1
	maxLayout   = math.MaxUint64 >> form.LayoutShift
)

// column collects a number per entry for one header.
type column struct {
	packed []byte // up to the last number that is not 0
	absent int    // entries after that
}

func (c *column) add(n uint64) {
	if n == 0 {
		c.absent++
		return
	}
	c.packed = binary.AppendUvarint(append(c.packed, make([]byte, c.absent)...), n)
	c.absent = 0
}

func (c *column) sizeWith(header string, n uint64) int {
	size := len(c.packed)
	if n != 0 {
		size += c.absent + binary.MaxVarintLen32
	}
	if size == 0 {
		return 0
	}
	return len("NATS/1.0\r\n: \r\n\r\n") + len(header) + base64.RawStdEncoding.EncodedLen(size)
}

func (c *column) take() string {
	text := base64.RawStdEncoding.EncodeToString(c.packed)
	*c = column{packed: c.packed[:0]}
	return text
}

// newReader returns a reader for a payload and the result of [FormsOf] for its message.
func newReader(data []byte, forms string) reader {
	r := reader{rest: data}
	base, layouts, _ := strings.Cut(forms, " ")
	if base != "" {
		r.forms, r.err = base64.RawStdEncoding.DecodeString(base)
	}
	if layouts != "" && r.err == nil {
		r.layouts, r.err = base64.RawStdEncoding.DecodeString(layouts)
	}
	return r
}

// form returns the form of the next entry.
func (r *reader) form() (f form.Form) {
	packed := r.nextOf(&r.forms, maxBaseForm) | r.nextOf(&r.layouts, maxLayout)<<form.LayoutShift
	if packed != 0 && r.err == nil {
		f, r.err = form.Unpack(packed)
	}
	return f
}

// nextOf consumes the next number of a decoded header, which is 0 after its end.
func (r *reader) nextOf(numbers *[]byte, limit uint64) uint64 {
	if len(*numbers) == 0 || r.err != nil {
		return 0
	}
	header := reader{rest: *numbers}
	n := header.number(limit)
	*numbers, r.err = header.rest, header.err
	return n
}
