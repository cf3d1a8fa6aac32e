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
	longestName = 200  // bytes of a file name; file systems accept 255, and programs append to names
	shortened   = "%~" // comes before the hash in the name of a key that is longer
)

// FileName returns a file name for a key, which every common file system accepts: app.conf stays as it
// is. Slashes, dots at the start, blanks and dots at the end, control characters and names that Windows
// reserves are escaped as %2F. [KeyOfFile] is the inverse.
//
// A name that would be too long ends with a hash of the key instead. Names of different keys differ, but
// may differ in upper and lower case only.
func FileName(short string) string {
	reserved := device.MatchString(short)
	name := escape(short, func(at int, r rune) bool {
		switch {
		case at == 0:
			return reserved || r == '.' || r == ' ' || unsafe(r)
		case at == len(short)-1:
			return r == '.' || r == ' ' || unsafe(r)
		}
		return unsafe(r)
	})
	if len(name) <= longestName {
		return name
	}
	sum := sha256.Sum256([]byte(short))
	hash := shortened + hex.EncodeToString(sum[:16])
	return strings.ToValidUTF8(name[:longestName-len(hash)], "") + hash
}

// device matches the names that Windows reserves, also with an extension.
var device = regexp.MustCompile(`(?i)^(con|prn|aux|nul|com[0-9¹²³]|lpt[0-9¹²³]|conin\$|conout\$) *(\.|$)`)

// unsafe reports whether a character may not be in a file name on some system.
func unsafe(r rune) bool { return strings.ContainsRune(`/\<>:"|?*`, r) || !unicode.IsPrint(r) }

// KeyOfFile returns the key for the name of a file. Names that people choose stand for themselves.
func KeyOfFile(name string) (string, error) {
	switch {
	case name == "" || strings.HasPrefix(name, "."):
		return "", fmt.Errorf("the file name %q is hidden, so it is not a key; write a leading dot as %%2E", name)
	case strings.Contains(name, shortened):
		return "", fmt.Errorf("the file name %q is the short form of a longer key", name)
	}
	return unescape(name), nil
}
