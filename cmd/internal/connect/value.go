package connect

import (
	"fmt"
	"strconv"
	"unicode"
	"unicode/utf8"
)

const MaxShownBytes = 256 // how much of a value is shown

// FormatValue formats a value for display. It quotes unprintable text, and truncates large values.
func FormatValue(value []byte) string {
	cut := ""
	if len(value) > MaxShownBytes {
		cut = fmt.Sprintf("… (%d bytes)", len(value))
		end := MaxShownBytes
		for end > MaxShownBytes-utf8.UTFMax && !utf8.RuneStart(value[end]) {
			end-- // do not cut within a character
		}
		value = value[:end]
	}
	text := string(value)
	for _, r := range text {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return strconv.Quote(text) + cut
		}
	}
	return text + cut
}
