package form

import "testing"

// TestEncodingsAreStable: the numbers are stored, and other clients parse the texts.
func TestEncodingsAreStable(t *testing.T) {
	for _, c := range []struct {
		form          Form
		packed        uint64
		typ, spelling string
	}{
		{Form{}, 0, "", ""},
		{Form{Type: String, Spelling: Plain}, 9, "string", "plain"},
		{Form{Type: JSON, Spelling: InnerDot(1) | InnerDot(3)}, 170, "json", "1,3"},
		{Form{Type: Bare, Spelling: Variable | InnerDot(MaxDot)}, 1<<34 | 27, "bare", "variable,30"},
		{Form{Type: None, Spelling: NoSpelling}, 20, "none", "none"},
		{Form{Type: JSON, Spelling: Plain, Blank: true}, 1<<35 | 10, "json", "plain"},
	} {
		if f := c.form; f.Pack() != c.packed || f.Type.String() != c.typ || f.Spelling.String() != c.spelling {
			t.Errorf("%+v is packed as %d; want %d, %q and %q", f, f.Pack(), c.packed, c.typ, c.spelling)
		}
		if f, err := Unpack(c.packed); f != c.form || err != nil {
			t.Errorf("Unpack(%d) = %+v, %v; want %+v", c.packed, f, err, c.form)
		}
		if f, err := Parse(c.typ, c.spelling); f.Type != c.form.Type || f.Spelling != c.form.Spelling || err != nil {
			t.Errorf("Parse(%q, %q) = %+v, %v; want %+v", c.typ, c.spelling, f, err, c.form)
		}
	}
	for _, n := range []uint64{5, 32, 1<<35 | 9, 1<<36 | 10} {
		if f, err := Unpack(n); err == nil {
			t.Errorf("Unpack(%d) = %+v, want an error", n, f)
		}
	}
}

func TestReplacingGivesExactlyThatForm(t *testing.T) {
	forms := []Form{{}, {Type: String}, {Spelling: Variable}, {Type: JSON, Spelling: InnerDot(2)}, {Type: JSON, Blank: true}}
	for _, want := range forms {
		for _, current := range forms {
			for _, value := range []string{"1", `"1"`} {
				if got := want.Replacing(current).Over(current, []byte(value)); got != want {
					t.Errorf("%+v over %+v with the value %s gives %+v", want, current, value, got)
				}
			}
		}
	}
}
