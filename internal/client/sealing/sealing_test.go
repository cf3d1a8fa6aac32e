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

// unprefixed opens a value to what follows the prefix.
type unprefixed struct{}

func (unprefixed) Open(_ string, value []byte) ([]byte, error) {
	return value[len(typed.SealedPrefix):], nil
}

func TestSealingChangesNothingUnderAnEmptyMap(t *testing.T) {
	stateOf := func(value string, t form.Type) *fanout.State {
		return fanout.Internal(private.Key{}).NewState(2, []*fanout.Event{
			{Op: fanout.Put, Revision: 1, Key: "a.db", Value: []byte(value), Form: form.Form{Type: t}},
			{Op: fanout.Put, Revision: 2, Key: "b.db", Value: []byte("{}"), Form: form.Form{Type: form.JSON}},
		}, "a.>", "b.>")
	}
	for _, value := range []string{`{"user":"shop"}`, "[1]", "secret"} {
		for _, typ := range []form.Type{0, form.JSON, form.String} {
			opener, want := &Opener{Identity: unprefixed{}}, stateOf(value, typ)
			got, err := opener.Open(stateOf(typed.SealedPrefix+value, typ))
			if err != nil {
				t.Fatal(err)
			}
			if string(got.Entry("db").Value) != string(want.Entry("db").Value) || got.StoredKey("db") != want.StoredKey("db") {
				t.Errorf("%s of type %q gives %s from %s; want %s", value, typ, got.Entry("db").Value, got.StoredKey("db"), want.Entry("db").Value)
			}
			if holdsSecret := want.StoredKey("db") == "a.db"; holdsSecret != (len(opener.Opened()) > 0) {
				t.Errorf("for %s of type %q, the opened keys are %q", value, typ, opener.Opened())
			}
		}
	}
}
