package report

import (
	"bytes"
	"encoding/binary"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

const (
	// minSecret is the length from which a value is masked. Shorter ones, such as 0 or false, would
	// match everywhere, and often explain the failure.
	minSecret = 8
	// minFragment is the length from which any part of a value is masked. Shorter parts of a config
	// file may be the very words of an error message.
	minFragment = 16
	// filterBits makes false hits rare even for the longest output.
	filterBits = 20
)

var (
	urlPassword = regexp.MustCompile(`://[^\s:/"]*:([^\s"]+)@`)
	// ordinary matches words, as in "Unknown", "maxConns" or "DB_HOST", and lower-case names of files
	// and keys, with any punctuation around them.
	ordinary = regexp.MustCompile(`^[(\[{<=:,./_-]*(` +
		`(([A-Z]?[a-z]+([A-Z][a-z]{2,})*|[A-Z]+)([./_-]+|\b))+|[a-z0-9_-]+([./][a-z0-9_-]+)*[./][a-z]+` +
		`)[)\]}>=:;,./]*$`)
)

// secretsIn reports for each byte of text whether to mask it.
func secretsIn(text string, values []iter.Seq[[]byte]) []bool {
	s := &search{secret: make([]bool, len(text)), places: make(map[string][]span), suspects: make(map[string]bool)}
	for _, match := range urlPassword.FindAllStringSubmatchIndex(text, -1) {
		s.hide(span{match[2], match[3]})
	}
	for _, reading := range readings([]byte(text)) {
		s.index(reading)
	}
	for _, some := range values {
		for value := range some {
			for _, reading := range readings(value) {
				s.hideSuspects(reading)
				s.hideFields(reading)
			}
		}
	}
	return s.secret
}

// search finds parts of values in a text. The text is short and the values may be huge, so it indexes
// the former, and does little for each byte of the latter. It ignores decoration in both.
type search struct {
	secret   []bool
	places   map[string][]span     // of each piece of minSecret to minFragment bytes that is not yet hidden
	suspects map[string]bool       // the pieces that are secret wherever a value contains them
	filter   [1 << filterBits]bool // by the [slot] of each suspect
	buffer   []byte
}

type span struct{ from, to int }

// slot hashes the first minSecret bytes of a piece.
func slot(piece []byte) uint64 {
	return binary.LittleEndian.Uint64(piece) * 0x9e3779b97f4a7c15 >> (64 - filterBits)
}

// index adds the pieces of one reading of the text.
func (s *search) index(text []byte) {
	var offsets []int // in text, of each byte of bare
	for i, c := range text {
		if !isDecoration(c) {
			offsets = append(offsets, i)
		}
	}
	bare := s.undecorated(text)
	for size := minSecret; size <= minFragment; size++ {
		for i := 0; i+size <= len(bare); i++ {
			piece, at := string(bare[i:i+size]), span{offsets[i], offsets[i+size-1] + 1}
			for at.to < len(text) && text[at.to] == 0 { // the rest of an escape
				at.to++
			}
			s.places[piece] = append(s.places[piece], at)
			if size == minFragment || isToken(text, at) && !ordinary.MatchString(piece) {
				s.suspects[piece], s.filter[slot(bare[i:])] = true, true
			}
		}
	}
}

// isToken reports whether a span has no spaces, and divides no run of letters and digits.
func isToken(text []byte, at span) bool {
	isAlphanumeric := func(c byte) bool { return '0' <= c && c <= '9' || 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' }
	divides := func(i int) bool {
		return i > 0 && i < len(text) && isAlphanumeric(text[i-1]) && isAlphanumeric(text[i])
	}
	return !divides(at.from) && !divides(at.to) && !bytes.ContainsAny(text[at.from:at.to], " \t\r\n")
}

// hideSuspects hides the suspects that a value contains.
func (s *search) hideSuspects(value []byte) {
	for rest := s.undecorated(value); len(rest) >= minSecret; rest = rest[1:] {
		if !s.filter[slot(rest)] {
			continue
		}
		for size := minSecret; size <= min(minFragment, len(rest)); size++ {
			if s.suspects[string(rest[:size])] {
				s.hidePiece(rest[:size])
			}
		}
	}
}

// hideFields hides a short value, and its short lines and fields, even if they are ordinary words.
func (s *search) hideFields(value []byte) {
	s.hidePiece(s.undecorated(value))
	for line := range bytes.Lines(value) {
		s.hidePiece(s.undecorated(line))
		for i, c := range line {
			if c == '"' || c == '\'' || c == '=' || c == ':' {
				s.hidePiece(s.undecorated(fieldAfter(c, line[i+1:])))
			}
		}
	}
}

// fieldAfter returns the short string or word that follows a quote, = or :, unless it is the name of
// a field or an unquoted path.
func fieldAfter(opener byte, rest []byte) []byte {
	rest = bytes.TrimLeft(rest, " \t")
	rest = rest[:min(len(rest), 4*minFragment)] // leaves room for decoration
	if opener == '"' || opener == '\'' {
		field, after, closed := bytes.Cut(rest, []byte{opener})
		if !closed || bytes.HasPrefix(after, []byte(":")) {
			return nil
		}
		return field
	}
	if bytes.HasPrefix(rest, []byte("/")) {
		return nil
	}
	if end := bytes.IndexAny(rest, " \t\"',;&@)]}"); end >= 0 {
		return rest[:end]
	}
	return rest
}

func (s *search) hidePiece(piece []byte) {
	if len(piece) < minSecret || len(piece) > minFragment {
		return
	}
	if places, ok := s.places[string(piece)]; ok {
		for _, at := range places {
			s.hide(at)
		}
		delete(s.places, string(piece))
	}
}

func (s *search) hide(at span) {
	for i := at.from; i < at.to; i++ {
		s.secret[i] = true
	}
}

// undecorated returns text without decoration. The result is valid until the next call.
func (s *search) undecorated(text []byte) []byte {
	bare := s.buffer[:0]
	for _, c := range text {
		if !isDecoration(c) {
			bare = append(bare, c)
		}
	}
	s.buffer = bare
	return bare
}

// isDecoration reports whether a program may add or drop c when it quotes or wraps a value.
func isDecoration(c byte) bool { return c <= ' ' || c == '"' || c == '\'' || c == '\\' }

// readings returns text, and if it may have escapes such as \n or \u0026, a copy in which they are
// decoded. Zeros fill the rest of each escape, so that positions stay the same.
func readings(text []byte) [][]byte {
	if bytes.IndexByte(text, '\\') < 0 {
		return [][]byte{text}
	}
	decoded := make([]byte, 0, len(text))
	for rest := string(text); rest != ""; {
		plain, _, _ := strings.Cut(rest, `\`)
		decoded, rest = append(decoded, plain...), rest[len(plain):]
		r, multibyte, tail, err := strconv.UnquoteChar(rest, '"')
		switch {
		case rest == "":
		case err != nil:
			tail = rest[1:]
		case multibyte:
			decoded = utf8.AppendRune(decoded, r)
		default:
			decoded = append(decoded, byte(r))
		}
		decoded, rest = decoded[:len(text)-len(tail)], tail
	}
	return [][]byte{text, decoded}
}
