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
		{Fields{Type: JSON, Spelling: Plain, Blank: true}.Form(), 1<<35 | 10, "json", "plain"},
		{Fields{Type: JSON, Blank: true, Place: 5}.Form(), 5<<36 | 1<<35 | 2, "json", ""},
		{Fields{Place: WholeFile}.Form(), 8388606 << 36, "", ""},
		{Fields{Place: NoPlace}.Form(), 8388607 << 36, "", ""},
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
	for _, n := range []uint64{5, 32, 1<<35 | 9, 1<<59 | 10} {
		if f, err := Unpack(n); err == nil {
			t.Errorf("Unpack(%d) = %+v, want an error", n, f)
		}
	}
}

func TestReplacingGivesExactlyThatForm(t *testing.T) {
	forms := []Form{{}, {Type: String}, {Spelling: Variable}, {Type: JSON, Spelling: InnerDot(2)}, Fields{Type: JSON, Blank: true}.Form(),
		Fields{Place: 7}.Form(), Fields{Type: String, Place: WholeFile}.Form()}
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

func TestPlacesAsText(t *testing.T) {
	for text, want := range map[string]Place{
		"1": 1, "8388605": MaxRank, "file": WholeFile, "none": NoPlace,
		"": 0, "0": 0, "-1": 0, "+1": 0, "8388606": 0, "4294967297": 0, "File": 0,
	} {
		var p Place
		if err := p.UnmarshalText([]byte(text)); p != want || (err == nil) != (want != 0) || err == nil && p.String() != text {
			t.Errorf("the place %q is %d, %v; want %d", text, p, err, want)
		}
	}
}
