package service

import (
	"errors"
	"strconv"
	"strings"

	"github.com/watchcast/watchcast/nats/protocol"
)

// maxDescription is the maximum length of an error's description on the wire. Descriptions may
// quote the request, and the broker would not deliver an answer that is too long.
const maxDescription = 512

// shorten removes the middle of an ASCII description that is too long. Its beginning says what
// is wrong, and its end what to do.
func shorten(description string) string {
	const between = " ... "
	if len(description) <= maxDescription {
		return description
	}
	half := (maxDescription - len(between)) / 2
	return description[:half] + between + description[len(description)-half:]
}

// toASCII escapes all characters except printable ASCII, in the way of Go and JSON. The
// description is sent in a header, and some client libraries take an error for a success if one
// of its headers has other characters.
func toASCII(text string) string {
	var b strings.Builder
	for _, r := range text {
		switch {
		case ' ' <= r && r <= '~':
			b.WriteRune(r)
		case r == '\r', r == '\n':
			b.WriteByte(' ') // a header is one line
		default:
			quoted := strconv.QuoteRuneToASCII(r)
			b.WriteString(quoted[1 : len(quoted)-1])
		}
	}
	return b.String()
}

// toError returns err as a [*protocol.Error]. Errors of other types become CodeInternal. The
// description is never empty, because clients recognize an error by it.
func toError(err error) *protocol.Error {
	e := &protocol.Error{Code: protocol.CodeInternal, Description: err.Error()}
	if coded := (*protocol.Error)(nil); errors.As(err, &coded) {
		e = coded
	}
	if e.Description == "" {
		return &protocol.Error{Code: e.Code, Description: "no details available"}
	}
	return e
}
