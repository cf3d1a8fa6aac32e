package fsm

import (
	"errors"
	"fmt"
	"slices"
	"testing"
)

// TestNewerCommand: commands of a later version are distinguished from damaged ones. Only a later
// version stops a node.
func TestNewerCommand(t *testing.T) {
	good := put("k", "v").Append(nil)
	later := func(change func(b []byte) []byte) []byte { return change(slices.Clone(good)) }
	for name, c := range map[string]struct {
		data []byte
		has  string // empty for damage
	}{
		"format":                {later(func(b []byte) []byte { b[0] = 2; return b }), "format 2"},
		"operation":             {later(func(b []byte) []byte { b[2] = byte(len(commandFields)); return b }), fmt.Sprint("operation ", len(commandFields))},
		"field":                 {later(func(b []byte) []byte { return appendUint(b, lastField+1, 1) }), fmt.Sprint("field ", lastField+1)},
		"format of the cluster": {Command{Op: CommandUpgrade, Format: LatestFormat + 1}.Append(nil), fmt.Sprint("format ", LatestFormat+1)},
		"flipped format":        {later(func(b []byte) []byte { b[0] ^= 0xff; return b }), ""},
		"flipped op":            {later(func(b []byte) []byte { b[2] ^= 0xff; return b }), ""},
		"flipped tag":           {later(func(b []byte) []byte { b[3] ^= 0xff; return b }), ""},
		"flipped last tag":      {later(func(b []byte) []byte { b[6] ^= 0x60; return b }), ""},
		"high field":            {later(func(b []byte) []byte { return appendUint(b, 500, 1) }), ""},
		"cut field":             {later(func(b []byte) []byte { return append(b, byte(lastField+1)<<3) }), ""},
	} {
		_, err := ParseCommand(c.data)
		newer, ok := errors.AsType[*NewerError](err)
		if ok != (c.has != "") || ok && newer.Has != c.has || c.has != "" && !errors.Is(err, ErrBadCommand) {
			t.Errorf("%s: %v; want a newer one: %q", name, err, c.has)
		}
	}
}
