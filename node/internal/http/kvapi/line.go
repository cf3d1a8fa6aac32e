package kvapi

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// line is an entry of a list or a change in a watch, which is sent as one line of JSON.
type line struct {
	op         string // empty in a list
	key        string
	value      []byte
	prevValue  []byte // nil: none is sent
	hasValue   bool
	prevPurged bool
	revision   uint64
	previous   uint64
	time       time.Time
	ttl        time.Duration
	form       form.Form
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
		form:     e.Form,
	}
}

// size returns the bytes of both values.
func (l *line) size() int { return len(l.value) + len(l.prevValue) }

// pieceBytes is how much of a value is encoded at a time. Otherwise each slow client would hold an
// encoded copy of a large value.
const pieceBytes = sendBytes / 4 * 3 // base64 needs a multiple of 3

// pieces encodes a line piece by piece. The zero value has none left. A previous value starts in
// the last piece of the new one, so a small change is always a single piece.
type pieces struct {
	line
	next, count int
	binary      bool // the value in progress is sent in base64; set by its first piece
}

func (l line) pieces() pieces {
	return pieces{line: l, count: lastPart(l.value) + lastPart(l.prevValue) + 1}
}

// lastPart returns the number of a value's last part, from 0.
func lastPart(value []byte) int { return max(0, len(value)-1) / pieceBytes }

func (p *pieces) left() bool { return p.next < p.count }

// appendNext appends the next piece. The last one ends with the newline. Together they equal the
// output of package jsonline, whose reflection and allocations would take most of the CPU time of a
// fleet's start.
func (p *pieces) appendNext(b []byte) []byte {
	last := lastPart(p.value)
	if p.next == 0 {
		b = p.appendHead(b)
	}
	if p.hasValue && p.next <= last {
		b = p.appendPart(b, "", p.value, p.next)
	}
	if p.next == last {
		b = p.appendDetails(b)
	}
	if p.prevValue != nil && p.next >= last {
		b = p.appendPart(b, "prev_", p.prevValue, p.next-last)
	}
	p.next++
	if p.left() {
		return b
	}
	return append(b, "}\n"...)
}

// appendPart appends a part of a value. The first opens the field, whose name starts with prefix,
// and the last closes it.
func (p *pieces) appendPart(b []byte, prefix string, value []byte, part int) []byte {
	if part == 0 {
		p.binary = !utf8.Valid(value)
		b = append(append(b, `,"`...), prefix...)
		if p.binary {
			b = append(b, `base64":"`...)
		} else {
			b = append(b, `value":"`...)
		}
	}
	if text := value[p.start(value, part):p.start(value, part+1)]; p.binary {
		b = base64.StdEncoding.AppendEncode(b, text)
	} else {
		b = appendEscaped(b, text)
	}
	if part == lastPart(value) {
		b = append(b, '"')
	}
	return b
}

// start returns the offset of a part in its value. Text is not split within a character.
func (p *pieces) start(value []byte, part int) int {
	at := min(part*pieceBytes, len(value))
	for !p.binary && at < len(value) && !utf8.RuneStart(value[at]) {
		at++
	}
	return at
}

func (l *line) appendHead(b []byte) []byte {
	b = append(b, '{')
	if l.op != "" {
		b = append(appendString(append(b, `"op":`...), []byte(l.op)), ',')
	}
	return appendString(append(b, `"key":`...), []byte(fanout.SubjectForm(l.key)))
}

// appendDetails appends the fields between the value and the previous value.
func (l *line) appendDetails(b []byte) []byte {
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
	if l.form.Type != 0 {
		b = appendString(append(b, `,"type":`...), []byte(l.form.Type.String()))
	}
	if l.form.IsBlank() {
		b = append(b, `,"blank":true`...)
	}
	if l.form.Spelling != 0 {
		b = appendString(append(b, `,"spelling":`...), []byte(l.form.Spelling.String()))
	}
	if l.form.Place() != 0 {
		b = appendString(append(b, `,"place":`...), []byte(l.form.Place().String()))
	}
	if l.prevPurged {
		b = append(b, `,"prev_purged":true`...)
	}
	return b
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

// appendString appends valid UTF-8 as a JSON string. It also escapes the line breaks that
// jsonline.Escape does.
func appendString(b, text []byte) []byte { return append(appendEscaped(append(b, '"'), text), '"') }

func appendEscaped(b, text []byte) []byte {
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
	return append(b, text[start:]...)
}
