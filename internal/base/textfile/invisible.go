package textfile

import (
	"errors"
	"fmt"
	"unicode"
)

// CheckVisible returns an error if text contains a character that looks like a space, or like
// nothing, but that parsers treat as a letter. Such characters come from web pages and from
// concatenated files. The message lacks a subject: "contains …".
func CheckVisible(text string) error {
	for _, r := range text {
		if err := CheckRune(r); err != nil {
			return err
		}
	}
	return nil
}

// CheckRune is [CheckVisible] for one character.
func CheckRune(r rune) error {
	switch {
	case r <= unicode.MaxASCII:
	case r == '\u00a0':
		return errors.New("contains no-break spaces, as text copied from a web page does; replace them with spaces")
	case r == '\ufeff':
		return errors.New("contains a byte order mark, as concatenated files do; remove it")
	case unicode.Is(unicode.Zs, r), r == '\u200b', r == '\u200e', r == '\u200f', r == '\u2060':
		return fmt.Errorf("contains the invisible character %U; remove it, or replace it with a space", r)
	}
	return nil
}
