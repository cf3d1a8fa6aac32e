package keyfile

import (
	"bytes"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// LegacyKey returns the key that 0.20's import --typed stored for a decoded entry, which has %2E for
// each dot inside a name, and % for an empty name.
func (e Entry) LegacyKey() string {
	hasEmptyName := strings.Contains("."+e.Key+".", "..") // as in the property .level, which has no spelling
	if e.Spelling&form.Plain == 0 && !hasEmptyName {
		return e.Key
	}
	return typed.Key(typed.Plain.Names(e.Key, e.Spelling))
}

// LegacyValue returns the bytes that 0.20's import --typed stored for a decoded entry: JSON, or a
// string that cannot be mistaken for it.
func (e Entry) LegacyValue() []byte {
	switch {
	case e.Type == form.String && typed.IsJSON(e.Value), e.Type == 0 && !bytes.Equal(typed.Typed.Text(e.Value, 0), e.Value):
		return appendQuoted(nil, string(e.Value))
	case e.Type == form.JSON && len(e.Value) == 0:
		return []byte("null")
	case e.Type == form.Bare:
		for _, kind := range []document.Kind{document.Bool, document.Number} {
			if literal, ok := (document.Node{Kind: kind, Text: string(e.Value)}).Literal(); ok {
				return []byte(literal)
			}
		}
	}
	return e.Value
}
