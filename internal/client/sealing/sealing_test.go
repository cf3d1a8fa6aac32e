package sealing

import (
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// digits opens every value to a password that looks like a number.
type digits struct{}

func (digits) Open(string, []byte) ([]byte, error) { return []byte("1234"), nil }

// TestOpenedValueIsAString has one exception, which keeps what 0.20 gave to its typed readers.
func TestOpenedValueIsAString(t *testing.T) {
	for _, c := range []struct {
		rule typed.Rule
		t    form.Type
		want typed.Kind
	}{{typed.Plain, 0, typed.String}, {typed.Typed, form.JSON, typed.String}, {typed.Typed, 0, typed.Number}} {
		put := &fanout.Event{Op: fanout.Put, Key: "pin", Value: []byte(typed.SealedPrefix + "AAAA"), Form: form.Form{Type: c.t}}
		s, err := (&Opener{Identity: digits{}, Rule: c.rule}).Open(fanout.Internal(private.Key{}).NewState(1, []*fanout.Event{put}))
		if err != nil {
			t.Fatal(err)
		}
		if e := s.Entry("pin"); c.rule.Read(e.Value, e.Type).Kind != c.want {
			t.Errorf("rule %d: a value of type %q opens with the type %q; want %s", c.rule, c.t, e.Type, c.want)
		}
	}
}
