package keyfile

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"unicode"
)

const (
	maxFileNameBytes = 200  // file systems accept 255, but other programs append suffixes
	hashMark         = "%~" // precedes the hash in a truncated name
)

// Web servers need these two hidden names. Any other is escaped, so that a key cannot create a file
// such as .ssh/authorized_keys, or replace a side file.
const (
	allowedHiddenFile   = ".htaccess"
	allowedHiddenFolder = ".well-known"
)

// IsHidden reports whether the name of a file or a folder starts with a dot, and is not one of the
// two that keys may have.
func IsHidden(name string, isFolder bool) bool {
	if isFolder {
		return strings.HasPrefix(name, ".") && name != allowedHiddenFolder
	}
	return strings.HasPrefix(name, ".") && name != allowedHiddenFile
}

// FileName returns the file name for a key. Names such as app.conf and .htaccess are unchanged.
// Slashes, leading and trailing dots and spaces, control characters and names that Windows reserves
// are percent-encoded. [KeyOfFile] is the inverse.
//
// A name that would be too long is truncated, and ends with a hash of the key. Different keys get
// different names, although those may differ only in case.
func FileName(short string) string { return escapeName(short, false) }

func escapeName(short string, isFolder bool) string {
	reserved := device.MatchString(short) || IsHidden(short, isFolder)
	name := escape(short, func(at int, r rune) bool {
		switch {
		case at == 0:
			return reserved || r == ' ' || isUnsafe(r)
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

// isUnsafe reports whether a character is forbidden in file names on some system. A * stays wherever
// it can, because the files of wildcard certificates are named with one.
func isUnsafe(r rune) bool {
	return strings.ContainsRune(`/\<>:"|?`, r) || r == '*' && runtime.GOOS == "windows" || !unicode.IsPrint(r)
}

// KeyOfFile returns the key for the name of a file. A name without escapes is its own key.
func KeyOfFile(name string) (string, error) {
	switch {
	case name == "" || IsHidden(name, false):
		return "", fmt.Errorf("the file name %q is hidden, so it is not a key; write a leading dot as %%2E", name)
	case strings.Contains(name, hashMark):
		return "", fmt.Errorf("the file name %q is the short form of a longer key", name)
	}
	return unescape(name), nil
}
