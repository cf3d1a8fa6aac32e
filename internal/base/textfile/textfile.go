// Package textfile reads text files that users provide: configuration, tokens, certificates and
// keys. Editors may save them with a byte order mark or as UTF-16. Such a file is read like one
// in plain UTF-8.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrEncoding is returned for text whose encoding cannot be determined reliably.
var ErrEncoding = errors.New("it is not UTF-8 text; save it as UTF-8")

// maxSize is the maximum size of a file in bytes, so that a device or a large file passed by
// mistake is not read completely.
const maxSize = 16 << 20

// Read returns the text of a file in UTF-8 ([Decode]), with LF newlines and without trailing spaces
// or tabs. The error includes the path.
func Read(path string) ([]byte, error) {
	data, err := read(path)
	if err != nil {
		return nil, err
	}
	text, err := Decode(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return normalizeLines(text), nil
}

// normalizeLines converts all newlines to LF, and removes the spaces and tabs before them.
func normalizeLines(text []byte) []byte {
	return bytes.TrimRight(lineEnd.ReplaceAll(text, []byte("\n")), " \t")
}

var lineEnd = regexp.MustCompile(`[ \t]*(\r\n?|\n)`)

func read(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxSize+1))
	if err == nil && len(data) > maxSize {
		err = fmt.Errorf("%s is larger than %d bytes; is it the right file?", path, maxSize)
	}
	return data, err
}

// Decode returns text as UTF-8 without a byte order mark. It accepts UTF-8, and UTF-16 with a
// byte order mark. For anything else it returns [ErrEncoding]. If nothing has to be changed, it
// returns data itself.
func Decode(data []byte) ([]byte, error) {
	text := stripBOM(data)
	// ASCII text in UTF-16 without a mark is valid UTF-8, but contains zero bytes. If UTF-16
	// text ends in the middle of a character, decoding adds a replacement character.
	if !utf8.Valid(text) || bytes.IndexByte(text, 0) >= 0 || len(text) != len(data) && bytes.ContainsRune(text, utf8.RuneError) {
		return nil, ErrEncoding
	}
	return text, nil
}

// stripBOM is like Decode, but accepts any bytes, because comments in a certificate file may use a
// different encoding from the rest.
func stripBOM(data []byte) []byte {
	if len(data) == 0 || data[0] < 0xfe { // not UTF-16, so a large file need not be copied
		return bytes.TrimPrefix(data, []byte("\ufeff"))
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil {
		return data
	}
	return text
}
