package fanout

import (
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats-server/v2/server/gsl"
)

// maxPatternBytes is the maximum length of a pattern: that of the longest key with every byte
// escaped.
const maxPatternBytes = 3 * MaxKeyBytes

// CheckPattern returns an error that wraps [ErrBadPattern] if pattern is not valid. A pattern is a
// NATS subject that may have wildcards: * matches one token, and > at the end matches one or more.
// It matches the subject forms of keys (see [SubjectForm]), so a pattern without wildcards is the
// subject form of one key. Non-ASCII whitespace may be escaped ([EscapeBlanks]).
//
// A pattern that no key can match is also rejected: every match would be longer than [MaxKeyBytes],
// or the pattern has an escaped dot where subject forms have a plain one.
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
		case strings.HasPrefix(token, "*,"), strings.HasPrefix(token, ">,"):
			return fmt.Errorf("%w: %q: a comma does not separate patterns; pass each one separately", ErrBadPattern, pattern)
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

// maxPatterns is the number of patterns that one watch or one layered consumer accepts.
const maxPatterns = 16

// CheckPatterns returns an error that wraps [ErrBadPattern] unless there are 1 to 16 valid patterns
// (see [CheckPattern]), and no key matches two of them.
func CheckPatterns(patterns ...string) error {
	switch {
	case len(patterns) == 0:
		return fmt.Errorf("%w: no pattern was given; use > to match every key", ErrBadPattern)
	case len(patterns) > maxPatterns:
		return fmt.Errorf("%w: there are %d patterns, and the limit is %d; combine some with a wildcard", ErrBadPattern, len(patterns), maxPatterns)
	}
	for i, pattern := range patterns {
		if err := CheckPattern(pattern); err != nil {
			return err
		}
		for _, earlier := range patterns[:i] {
			if overlap(PlainBlanks(earlier), PlainBlanks(pattern)) {
				return fmt.Errorf("%w: %q and %q overlap; drop or narrow one, so that no key matches both", ErrBadPattern, earlier, pattern)
			}
		}
	}
	return nil
}

// overlap reports whether a subject can match both of two valid patterns.
func overlap(a, b string) bool {
	for {
		x, restA, moreA := strings.Cut(a, ".")
		y, restB, moreB := strings.Cut(b, ".")
		switch {
		case x == ">" || y == ">":
			return true
		case x != y && x != "*" && y != "*":
			return false
		case !moreA || !moreB:
			return moreA == moreB
		}
		a, b = restA, restB
	}
}

// shortestMatch returns the length of the shortest key that a valid pattern can match. Each escape
// and each wildcard stands for at least one byte.
func shortestMatch(pattern string) int {
	return len(pattern) - len("FF")*strings.Count(pattern, "%")
}

// checkToken returns an error if no key's subject form can contain this token; last is set for the
// final token. An escaped dot occurs only at the start of a token or at the end of the key, where a
// plain one would create an empty token.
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
				return errors.New("no key can match it: a dot is written as %2E only at the start of a token or at the end of a key; write %252E for a dot inside a name, as import --typed stores it")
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

// Filter matches one key, or the keys of a pattern. The zero value matches no key. Any goroutine
// may use it.
type Filter struct {
	text    string
	pattern bool
	matcher keyMatcher // nil for a key and for the pattern >
	union   *union     // set only by UnionFilter
}

// keyMatcher is a [*gsl.SimpleSublist]. It is an interface because Go recompiles the methods of a
// generic type for every package that can reach the type through struct fields, here those of
// [Filter].
type keyMatcher interface {
	Insert(pattern string, _ struct{}) error
	HasInterest(subject string) bool
}

// union holds the parts of a filter that combines several patterns.
type union struct {
	filters []Filter
	prefix  string
}

// KeyFilter returns a filter that matches only key, which is not a subject form. The error wraps
// [ErrBadKey].
func KeyFilter(key string) (Filter, error) {
	if err := CheckKey(key); err != nil {
		return Filter{}, err
	}
	return Filter{text: key}, nil
}

// PatternFilter returns a filter for a pattern; see [CheckPattern]. The error wraps
// [ErrBadPattern].
func PatternFilter(pattern string) (Filter, error) {
	pattern = PlainBlanks(pattern)
	if err := CheckPattern(pattern); err != nil {
		return Filter{}, err
	}
	if literal(pattern) {
		key, err := ParseSubjectForm(pattern)
		return Filter{text: key}, err
	}
	return newPatternFilter(pattern), nil
}

// newPatternFilter returns the filter of a valid pattern that has wildcards.
func newPatternFilter(pattern string) Filter {
	f := Filter{text: pattern, pattern: true}
	if pattern == everyKey {
		return f
	}
	f.matcher = gsl.NewSimpleSublist()
	if err := f.matcher.Insert(pattern, struct{}{}); err != nil {
		panic(fmt.Sprintf("fanout: bug: the matcher rejects the valid pattern %q: %v", pattern, err))
	}
	return f
}

// UnionFilter returns a filter for the keys that at least one of the patterns matches; see
// [CheckPattern]. The error wraps [ErrBadPattern].
func UnionFilter(patterns ...string) (Filter, error) {
	all := Filter{text: strings.Join(patterns, " "), pattern: true, matcher: gsl.NewSimpleSublist(), union: new(union)}
	var keys []Filter
	seen := make(map[string]bool)
	for _, pattern := range patterns {
		one, err := PatternFilter(pattern)
		switch {
		case err != nil:
			return Filter{}, err
		case !one.pattern:
			keys = append(keys, one)
			continue
		case one.text == everyKey:
			return one, nil
		}
		if !seen[one.text] {
			all.union.add(one, all.matcher)
		}
		seen[one.text] = true
	}
	for _, one := range keys { // after the patterns with wildcards, which may match some of them
		if !all.matcher.HasInterest(SubjectForm(one.text)) {
			all.union.add(one, all.matcher)
		}
	}
	switch len(all.union.filters) {
	case 0:
		return Filter{}, fmt.Errorf("%w: no pattern was given", ErrBadPattern)
	case 1:
		return all.union.filters[0], nil
	}
	return all, nil
}

func (s *union) add(f Filter, matcher keyMatcher) {
	subject, prefix := f.text, f.Prefix()
	if !f.pattern {
		subject = SubjectForm(f.text)
	}
	if err := matcher.Insert(subject, struct{}{}); err != nil {
		panic(fmt.Sprintf("fanout: bug: the matcher rejects the valid pattern %q: %v", subject, err))
	}
	if len(s.filters) == 0 {
		s.prefix = prefix
	}
	for !strings.HasPrefix(prefix, s.prefix) {
		s.prefix = s.prefix[:len(s.prefix)-1]
	}
	s.filters = append(s.filters, f)
}

// Each splits the filter into single-pattern filters that together match the same keys. Only
// patterns with wildcards can overlap.
func (f Filter) Each() []Filter {
	if f.union != nil {
		return f.union.filters
	}
	return []Filter{f}
}

// Key returns the key if the filter matches a single one.
func (f Filter) Key() (string, bool) { return f.text, !f.pattern && f.text != "" }

// Prefix returns a prefix shared by all matching keys. For a single key it is the key itself. For a
// pattern it consists of the tokens before the first wildcard, with the dot after them; it may be
// empty.
func (f Filter) Prefix() string {
	switch {
	case !f.pattern:
		return f.text
	case f.union != nil:
		return f.union.prefix
	}
	head, _, _ := strings.Cut(f.text, "*")
	head = strings.TrimSuffix(head, everyKey)
	prefix, err := unescape(head)
	if err != nil {
		panic(fmt.Sprintf("fanout: bug: the valid pattern %q has a malformed escape: %v", f.text, err))
	}
	return prefix
}

// String returns the key or pattern. The patterns of a union are separated by spaces.
func (f Filter) String() string { return f.text }

// Match reports whether the filter matches key.
func (f Filter) Match(key string) bool {
	switch {
	case f.matcher != nil:
		return f.matcher.HasInterest(SubjectForm(key))
	case f.pattern:
		return true
	}
	return key == f.text && key != ""
}
