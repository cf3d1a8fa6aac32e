package fsm

import (
	"cmp"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
)

// ErrBadAuthor rejects an author whose name or message is too long or is not printable text.
var ErrBadAuthor = errors.New("fsm: bad author")

// Author identifies who made a change. Its Name is at most 128 bytes of printable UTF-8, and is
// only the client's claim unless Verified is set. The zero Author is anonymous.
type Author = keyhistory.Author

func checkAuthor(a Author) error {
	if err := cmp.Or(authorname.Check(a.Name), authorname.CheckMessage(a.Message)); err != nil {
		return fmt.Errorf("%w: %v", ErrBadAuthor, err)
	}
	return nil
}

// appendAuthor encodes an author as the fields first and first+1, each omitted if it is zero. It
// leaves out the message.
func appendAuthor(dst []byte, first protowire.Number, a Author) []byte {
	if a.Name == "" {
		return dst
	}
	return appendFlag(appendBytes(dst, first, a.Name), first+1, a.Verified)
}

// checkAuthorFields rejects a combination of fields that appendAuthor would not write.
func checkAuthorFields(a Author, seen fieldSet, first protowire.Number) error {
	switch {
	case a.Name == "" && seen&setOf(first, first+1) != 0:
		return errors.New("its author has no name")
	case len(a.Name) > authorname.MaxBytes:
		return fmt.Errorf("its author is %d bytes; the limit is %d", len(a.Name), authorname.MaxBytes)
	}
	return nil
}
