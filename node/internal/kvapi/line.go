package kvapi

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
)

// line is an entry of a list or a change in a watch, which is sent as one line of JSON.
type line struct {
	op       string // empty in a list
	key      string
	value    []byte
	hasValue bool
	revision uint64
	previous uint64
	time     time.Time
	ttl      time.Duration
}

func lineOf(e *fanout.Event) line {
	return line{
		op:       e.Op.String(),
		key:      e.Key,
		value:    e.Value,
		hasValue: e.Op == fanout.Put,
		revision: e.Revision,
		previous: e.PrevRevision,
		time:     e.Time,
	}
}

// append appends the line with its newline. The output equals that of package jsonline, whose reflection and allocations
// would take most of the CPU time of a fleet's start.
func (l line) append(b []byte) []byte {
	b = append(b, '{')
	if l.op != "" {
		b = append(appendString(append(b, `"op":`...), []byte(l.op)), ',')
	}
	b = appendString(append(b, `"key":`...), []byte(fanout.SubjectForm(l.key)))
	switch {
	case !l.hasValue:
	case utf8.Valid(l.value):
		b = appendString(append(b, `,"value":`...), l.value)
	default:
		b = append(base64.StdEncoding.AppendEncode(append(b, `,"base64":"`...), l.value), '"')
	}
	b = strconv.AppendUint(append(b, `,"revision":`...), l.revision, 10)
	if l.previous != 0 {
		b = strconv.AppendUint(append(b, `,"prev_revision":`...), l.previous, 10)
	}
	if !l.time.IsZero() {
		b = append(l.time.AppendFormat(append(b, `,"time":"`...), time.RFC3339Nano), '"')
	}
	if l.ttl != 0 {
		b = appendString(append(b, `,"ttl":`...), []byte(l.ttl.String()))
	}
	return append(b, "}\n"...)
}

// escapes holds the escape sequence of each ASCII character that needs one in JSON.
var escapes = func() (all [256]string) {
	for c := range ' ' {
		all[c] = fmt.Sprintf(`\u%04x`, c)
	}
	all['"'], all['\\'] = `\"`, `\\`
	all['\b'], all['\f'], all['\n'], all['\r'], all['\t'] = `\b`, `\f`, `\n`, `\r`, `\t`
	return all
}()

// appendString appends valid UTF-8 as a JSON string. It also escapes the line breaks that jsonline.Escape does.
func appendString(b, text []byte) []byte {
	b = append(b, '"')
	start := 0
	for i, c := range text {
		switch {
		case escapes[c] != "":
			b, start = append(append(b, text[start:i]...), escapes[c]...), i+1
		case c == 0xc2 && text[i+1] == 0x85:
			b, start = append(append(b, text[start:i]...), `\u0085`...), i+2
		case c == 0xe2 && text[i+1] == 0x80 && text[i+2]&^1 == 0xa8:
			b, start = append(append(append(b, text[start:i]...), `\u202`...), '8'+text[i+2]&1), i+3
		}
	}
	return append(append(b, text[start:]...), '"')
}
