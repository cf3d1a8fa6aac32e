package form

import (
	"fmt"
	"strconv"
	"strings"
)

// Spelling records how a file spelled the name of a key: which of its dots are inside a name instead
// of between two levels, and whether it is already the name of a variable. Dots are counted from the
// end of the key, starting at 1, so a prefix does not change the spelling. Spellings combine with |.
type Spelling uint32

// The numbers of spellings are stored. The bits above the lowest two are the dots.
const (
	Plain      Spelling = 1 // every dot starts a level, and the names have no escapes
	NoSpelling Spelling = 2 // only in a write: clears the key's spelling
	Variable   Spelling = 3 // the name comes from a .env file, so a variable keeps its case
)

// MaxDot is the highest number of a dot that can be inside a name.
const MaxDot = 30

// InnerDot returns the spelling in which dot n, from 1 to [MaxDot], is inside a name.
func InnerDot(n int) Spelling { return Plain | 1<<(n+1) }

// IsInnerDot reports whether dot n is inside a name.
func (s Spelling) IsInnerDot(n int) bool {
	return n >= 1 && n <= MaxDot && s&InnerDot(n) == InnerDot(n)
}

// IsVariable reports whether the name is already that of a variable.
func (s Spelling) IsVariable() bool { return s&Variable == Variable }

// String returns "plain", "none", a list such as "variable,1,3", or "" for the zero Spelling.
func (s Spelling) String() string {
	switch s {
	case 0:
		return ""
	case Plain:
		return "plain"
	case NoSpelling:
		return "none"
	}
	var items []string
	if s.IsVariable() {
		items = append(items, "variable")
	}
	for n := 1; n <= MaxDot; n++ {
		if s.IsInnerDot(n) {
			items = append(items, strconv.Itoa(n))
		}
	}
	return strings.Join(items, ",")
}

// MarshalText returns the text of [Spelling.String].
func (s Spelling) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText is the inverse of [Spelling.MarshalText]. It rejects the empty text.
func (s *Spelling) UnmarshalText(text []byte) error {
	if string(text) == "none" {
		*s = NoSpelling
		return nil
	}
	parsed := Plain
	for item := range strings.SplitSeq(string(text), ",") {
		switch n, err := strconv.Atoi(item); {
		case item == "plain":
		case item == "variable":
			parsed |= Variable
		case err == nil && n >= 1 && n <= MaxDot:
			parsed |= InnerDot(n)
		default:
			return fmt.Errorf("the spelling is %.40q; send the one that you have read, or omit it", text)
		}
	}
	*s = parsed
	return nil
}
