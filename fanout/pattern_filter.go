package fanout

import (
	"fmt"
	"strings"

	"github.com/nats-io/nats-server/v2/server/gsl"
)

// Filter matches one key, or the keys of a pattern. The zero value matches no key. Any goroutine
// may use it.
type Filter struct {
	text    string
	pattern bool
	matcher keyMatcher // nil for a key and for the pattern >
	several *several   // of a filter from UnionFilter; otherwise nil
}

// keyMatcher is a [*gsl.SimpleSublist]. It is an interface, because Go compiles the methods of a generic type again for
// each package that can reach the type through the fields of other types, here those of [Filter].
type keyMatcher interface {
	Insert(pattern string, _ struct{}) error
	HasInterest(subject string) bool
}

// several is what a filter has that matches the keys of several patterns.
type several struct {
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
	all := Filter{text: strings.Join(patterns, " "), pattern: true, matcher: gsl.NewSimpleSublist(), several: new(several)}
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
			all.several.add(one, all.matcher)
		}
		seen[one.text] = true
	}
	for _, one := range keys { // after the patterns with wildcards, which may match some of them
		if !all.matcher.HasInterest(SubjectForm(one.text)) {
			all.several.add(one, all.matcher)
		}
	}
	switch len(all.several.filters) {
	case 0:
		return Filter{}, fmt.Errorf("%w: no pattern was given", ErrBadPattern)
	case 1:
		return all.several.filters[0], nil
	}
	return all, nil
}

func (s *several) add(f Filter, matcher keyMatcher) {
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

// Each splits the filter into single-pattern filters that together match the same keys. Only patterns with
// wildcards can overlap.
func (f Filter) Each() []Filter {
	if f.several != nil {
		return f.several.filters
	}
	return []Filter{f}
}

// Key returns the key if the filter matches a single one.
func (f Filter) Key() (string, bool) { return f.text, !f.pattern && f.text != "" }

// Prefix returns a prefix shared by all matching keys. For a single key it is the key itself. For a pattern
// it consists of the tokens before the first wildcard, with the dot after them; it may be empty.
func (f Filter) Prefix() string {
	switch {
	case !f.pattern:
		return f.text
	case f.several != nil:
		return f.several.prefix
	}
	head, _, _ := strings.Cut(f.text, "*")
	head = strings.TrimSuffix(head, everyKey)
	prefix, err := unescape(head)
	if err != nil {
		panic(fmt.Sprintf("fanout: bug: the valid pattern %q has a malformed escape: %v", f.text, err))
	}
	return prefix
}

// String returns the key, or the pattern, or several with spaces between them.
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
