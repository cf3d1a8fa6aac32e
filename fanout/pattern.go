package fanout

import (
	"errors"
	"fmt"
	"strings"
)

// maxPatternBytes is the maximum length of a pattern: that of the longest key with every byte
// escaped.
const maxPatternBytes = 3 * MaxKeyBytes

// CheckPattern returns an error that wraps [ErrBadPattern] if pattern is not valid. A pattern is a NATS
// subject that may have wildcards: * matches one token, and > at the end matches one or more. It matches the
// subject forms of keys (see [SubjectForm]), so a pattern without wildcards is the subject form of one key.
// Non-ASCII whitespace may be escaped ([EscapeBlanks]).
//
// A pattern that no key can match is also rejected: every match would be longer than [MaxKeyBytes], or the
// pattern has an escaped dot where subject forms have a plain one.
func CheckPattern(pattern string) error {
	pattern = PlainBlanks(pattern)
	if pattern == "" {
		return fmt.Errorf("%w: it is empty; use > to match every key", ErrBadPattern)
	}
	if len(pattern) > maxPatternBytes {
		return fmt.Errorf("%w: it is %d bytes; the limit is %d", ErrBadPattern, len(pattern), maxPatternBytes)
	}
	if literal(pattern) {
		if _, err := ParseSubjectForm(pattern); err != nil {
			text := strings.TrimPrefix(err.Error(), ErrBadKey.Error()+": ")
			if CheckPattern(pattern+">") == nil { // it ends with a dot
				text += fmt.Sprintf(", or %q for all keys under that prefix", pattern+">")
			}
			return fmt.Errorf("%w: %s", ErrBadPattern, text)
		}
		return nil
	}
	rest := pattern
	for more := true; more; {
		var token string
		token, rest, more = strings.Cut(rest, ".")
		switch {
		case token == "*":
		case token == ">":
			if more {
				return fmt.Errorf("%w: %q: > may only be the last token", ErrBadPattern, pattern)
			}
		case token == "":
			return fmt.Errorf("%w: %q has an empty token; dots separate tokens, so write %%2E for a literal dot there", ErrBadPattern, pattern)
		case strings.ContainsAny(token, "*>"):
			return fmt.Errorf("%w: %q: * and > match whole tokens; write %%2A or %%3E for the character itself", ErrBadPattern, pattern)
		default:
			if err := checkToken(token, !more); err != nil {
				return fmt.Errorf("%w: %q: %s", ErrBadPattern, pattern, err)
			}
		}
	}
	if shortest := shortestMatch(pattern); shortest > MaxKeyBytes {
		return fmt.Errorf("%w: no key can match it: a match is at least %d bytes, and the limit is %d", ErrBadPattern, shortest, MaxKeyBytes)
	}
	return nil
}

// shortestMatch returns the length of the shortest key that a valid pattern can match. Each escape
// and each wildcard stands for at least one byte.
func shortestMatch(pattern string) int {
	return len(pattern) - len("FF")*strings.Count(pattern, "%")
}

// checkToken returns an error if no subject form of a key has this token, as its last one or before
// that. An escaped dot occurs only at the start of a token or at the end of the key, where a plain
// one would make an empty token.
func checkToken(token string, last bool) error {
	raw, err := unescape(token)
	if err != nil {
		return fmt.Errorf("%q has a malformed escape; write %% and two upper-case hex digits", token)
	}
	var b []byte
	for i := 0; i < len(raw); {
		size := plainBytes(raw, i, -1)
		if raw[i] == '.' {
			if i > 0 && (i < len(raw)-1 || !last) {
				return errors.New("no key can match it: a dot is written as %2E only at the start of a token or at the end of a key")
			}
			size = 0
		}
		if size == 0 {
			b = append(b, '%', upperHex[raw[i]>>4], upperHex[raw[i]&15])
			i++
			continue
		}
		b = append(b, raw[i:i+size]...)
		i += size
	}
	if string(b) != token {
		return fmt.Errorf("token %q must be written %q in a subject", token, b)
	}
	return nil
}

// literal reports whether a pattern has no wildcards.
func literal(pattern string) bool { return !strings.ContainsAny(pattern, "*>") }
