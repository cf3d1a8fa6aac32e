package fsm

import (
	"errors"
	"fmt"
	"unique"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/internal/authorname"
)

// ErrBadAuthor rejects an author whose name is too long or is not printable text.
var ErrBadAuthor = errors.New("fsm: bad author")

// Author identifies who made a change. The zero Author is anonymous.
type Author struct {
	// Name is at most 128 bytes of printable UTF-8.
	Name string
	// Verified means that a node authenticated the name. Otherwise it is only the client's claim.
	Verified bool
}

func (a Author) check() error {
	if err := authorname.Check(a.Name); err != nil {
		return fmt.Errorf("%w: %v", ErrBadAuthor, err)
	}
	return nil
}

// append encodes the author as the fields first and first+1, each omitted if it is zero.
func (a Author) append(dst []byte, first protowire.Number) []byte {
	if a.Name == "" {
		return dst
	}
	return appendFlag(appendBytes(dst, first, a.Name), first+1, a.Verified)
}

// checkEncoding rejects a combination of fields that append would not write.
func (a Author) checkEncoding(seen fieldSet, first protowire.Number) error {
	switch {
	case a.Name == "" && seen&setOf(first, first+1) != 0:
		return errors.New("its author has no name")
	case len(a.Name) > authorname.MaxBytes:
		return fmt.Errorf("its author is %d bytes; the limit is %d", len(a.Name), authorname.MaxBytes)
	}
	return nil
}

// authorRef is an interned [Author], so that all entries by one author share one copy.
type authorRef unique.Handle[Author]

func (a Author) intern() authorRef {
	if a.Name == "" {
		return authorRef{}
	}
	return authorRef(unique.Make(a))
}

func (r authorRef) value() Author {
	if r == (authorRef{}) {
		return Author{}
	}
	return unique.Handle[Author](r).Value()
}
