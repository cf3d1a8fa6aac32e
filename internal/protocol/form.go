package protocol

import "github.com/watchcast/watchcast/internal/form"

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
