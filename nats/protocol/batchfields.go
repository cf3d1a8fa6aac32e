package protocol

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// fields are the JSON field names of a [wireOperation].
var fields = []string{"op", "key", "value", "base64", "if_rev", "ttl", "purge"}

// checkFields refuses a batch in which an operation has the same field twice, or a field name in
// the wrong case. encoding/json accepts both and uses the last value, so a condition (if_rev)
// could be dropped without an error.
//
// The batch must have been decoded before: only then is data known to be an array of objects
// with no other fields.
func checkFields(data []byte) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.Token() // [
	for operation := 0; d.More(); operation++ {
		d.Token() // {
		var seen []string
		for d.More() {
			token, _ := d.Token()
			name, _ := token.(string)
			switch {
			case !slices.Contains(fields, name):
				return &Error{CodeBadRequest, fmt.Sprintf("operation %d of the batch has the unknown field %q; write %s", operation, name, meant(name))}
			case slices.Contains(seen, name):
				return &Error{CodeBadRequest, fmt.Sprintf("operation %d of the batch has the field %q twice; specify it once", operation, name)}
			}
			seen = append(seen, name)
			var value json.RawMessage
			if err := d.Decode(&value); err != nil {
				return &Error{CodeInternal, "the batch cannot be read again: " + err.Error()}
			}
		}
		d.Token() // }
	}
	return nil
}

// meant returns the quoted field name that equals name when case is ignored.
func meant(name string) string {
	for _, f := range fields {
		if strings.EqualFold(f, name) {
			return strconv.Quote(f)
		}
	}
	return "one of " + strings.Join(fields, ", ")
}
