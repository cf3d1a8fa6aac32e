package typed

import (
	"bytes"
	"encoding/base64"
	"fmt"
)

// SealedPrefix precedes the base64 of an age file in a sealed value. An age file without it is an
// ordinary value, which a program may open itself.
const SealedPrefix = "watchcast-sealed:"

// IsSealed reports whether a value has the prefix of a sealed one. It may still be corrupt.
func IsSealed(value []byte) bool { return bytes.HasPrefix(value, []byte(SealedPrefix)) }

// HoldsSealed reports whether a value is sealed, or contains one that is, as a list or a URL may.
// Neither must be taken for a setting. Text that only mentions the prefix lacks the base64 of age's
// first line.
func HoldsSealed(value []byte) bool {
	return IsSealed(value) || bytes.Contains(value, []byte(SealedPrefix+"YWdlLWVuY3J5cHRpb24"))
}

// AgeFile returns the age file of a sealed value. It reports false if the value is not the prefix
// and base64, which may be on several lines.
func AgeFile(value []byte) ([]byte, bool) {
	text, whole := bytes.CutPrefix(bytes.TrimSpace(value), []byte(SealedPrefix))
	file, err := base64.StdEncoding.AppendDecode(nil, text)
	return file, whole && err == nil
}

// Unseals reports whether a write replaces a sealed value with clear text.
func Unseals(old, value []byte) bool { return HoldsSealed(old) && !HoldsSealed(value) }

// SealedError means that a field or an apply function needs the value of a key, which is still sealed.
type SealedError struct{ Key string }

func (e *SealedError) Error() string {
	return fmt.Sprintf("key %q is sealed; set MirrorOptions.Identity, which opens it for settings and for apply", e.Key)
}
