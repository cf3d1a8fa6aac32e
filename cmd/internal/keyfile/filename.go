package keyfile

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"
	"unicode"
)

const (
	maxFileNameBytes = 200  // file systems accept 255, but other programs append suffixes
	hashMark         = "%~" // precedes the hash in a truncated name
)

// FileName returns a file name for a key that every common file system accepts. A name such as
// app.conf is unchanged. Slashes, leading and trailing dots and spaces, control characters and
// names that Windows reserves are percent-encoded. [KeyOfFile] is the inverse.
//
// A name that would be too long is truncated, and ends with a hash of the key. Different keys get
// different names, although those may differ only in case.
func FileName(short string) string {
	reserved := device.MatchString(short)
	name := escape(short, func(at int, r rune) bool {
		switch {
		case at == 0:
			return reserved || r == '.' || r == ' ' || isUnsafe(r)
		case at == len(short)-1:
			return r == '.' || r == ' ' || isUnsafe(r)
		}
		return isUnsafe(r)
	})
	if len(name) <= maxFileNameBytes {
		return name
	}
	sum := sha256.Sum256([]byte(short))
	hash := hashMark + hex.EncodeToString(sum[:16])
	return strings.ToValidUTF8(name[:maxFileNameBytes-len(hash)], "") + hash
}

// device matches the names that Windows reserves, also with an extension.
var device = regexp.MustCompile(`(?i)^(con|prn|aux|nul|com[0-9¹²³]|lpt[0-9¹²³]|conin\$|conout\$) *(\.|$)`)

// isUnsafe reports whether a character is forbidden in file names on some system.
func isUnsafe(r rune) bool { return strings.ContainsRune(`/\<>:"|?*`, r) || !unicode.IsPrint(r) }

// KeyOfFile returns the key for the name of a file. A name without escapes is its own key.
func KeyOfFile(name string) (string, error) {
	switch {
	case name == "" || strings.HasPrefix(name, "."):
		return "", fmt.Errorf("the file name %q is hidden, so it is not a key; write a leading dot as %%2E", name)
	case strings.Contains(name, hashMark):
		return "", fmt.Errorf("the file name %q is the short form of a longer key", name)
	}
	return unescape(name), nil
}
