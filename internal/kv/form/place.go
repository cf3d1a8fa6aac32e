package form

import (
	"fmt"
	"strconv"
)

// Place says where a key stood in its file: either a rank from 1 to [MaxRank], which sorts like the
// file's entries, or [WholeFile].
type Place uint32

// The numbers of places are stored.
const (
	MaxRank   Place = WholeFile - 1
	WholeFile Place = NoPlace - 1      // the value is a file, and the key's other names are its folders
	NoPlace   Place = 1<<placeBits - 1 // only in a write: clears the key's place

	placeBits = 23
)

// IsRank reports whether p is a rank.
func (p Place) IsRank() bool { return p >= 1 && p <= MaxRank }

// SameButForPlace reports whether two forms are equal, apart from their places.
func SameButForPlace(a, b Form) bool {
	a.SetPlace(b.Place())
	return a == b
}

// String returns a rank in decimal, "file", "none", or "" for the zero Place.
func (p Place) String() string {
	switch p {
	case 0:
		return ""
	case WholeFile:
		return "file"
	case NoPlace:
		return "none"
	}
	return strconv.Itoa(int(p))
}

// MarshalText returns the text of [Place.String].
func (p Place) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText is the inverse of [Place.MarshalText]. It rejects the empty text.
func (p *Place) UnmarshalText(text []byte) error {
	switch string(text) {
	case "file":
		*p = WholeFile
	case "none":
		*p = NoPlace
	default:
		n, err := strconv.ParseUint(string(text), 10, placeBits)
		if err != nil || !Place(n).IsRank() {
			return fmt.Errorf("the place is %.20q; use file, none, or a rank from 1 to %d", text, MaxRank)
		}
		*p = Place(n)
	}
	return nil
}
