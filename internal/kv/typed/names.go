package typed

import (
	"regexp"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Names returns the name of each level of a key, which may lack its prefix. [Rule.Tree] also
// considers the key's siblings.
func (r Rule) Names(key string, s form.Spelling) (names []string) {
	for more := true; more; {
		end := nameEnd(key, s)
		names = append(names, r.FlatName(key[:end], s))
		key, more = strings.CutPrefix(key[end:], ".")
	}
	return names
}

// FlatName returns a key for a reader without nesting.
func (r Rule) FlatName(key string, s form.Spelling) string {
	if r != Typed || s != 0 || !strings.Contains(key, "%") {
		return key
	}
	tokens := strings.Split(key, ".")
	for i, token := range tokens {
		tokens[i] = nameOf(token)
	}
	return strings.Join(tokens, ".")
}

// nameEnd returns the length of the first name in the end of a key.
func nameEnd(rest string, s form.Spelling) int {
	end := tokenEnd(rest, 0)
	if s > form.Variable {
		for dot := strings.Count(rest, "."); s.IsInnerDot(dot); dot-- {
			end = tokenEnd(rest, end+1)
		}
	}
	return end
}

// tokenEnd returns the position of the next dot from start on, or else the length of key.
func tokenEnd(key string, start int) int {
	if i := strings.IndexByte(key[start:], '.'); i >= 0 {
		return start + i
	}
	return len(key)
}

// escapedDot is how 0.20's import --typed stored a dot inside a name.
const escapedDot = "%2E"

// An escaped dot in a name is escaped once more, and so on. Other percent signs stay, so that every
// name has exactly one token, and every token one name.
var (
	dotInName  = regexp.MustCompile(`\.|%(25)*2E`)
	dotInToken = regexp.MustCompile(`%(25)*2E`)
)

// Token returns the key token for a name. The empty name is %, which makes % itself %%.
func Token(name string) string {
	switch {
	case strings.Trim(name, "%") == "":
		return name + "%"
	case !strings.ContainsAny(name, ".%"):
		return name
	}
	return dotInName.ReplaceAllStringFunc(name, func(s string) string {
		if s == "." {
			return escapedDot
		}
		return "%25" + s[1:]
	})
}

// nameOf is the inverse of [Token].
func nameOf(token string) string {
	switch {
	case !strings.Contains(token, "%"):
		return token
	case strings.Trim(token, "%") == "":
		return token[1:]
	}
	return dotInToken.ReplaceAllStringFunc(token, func(s string) string {
		if s == escapedDot {
			return "."
		}
		return "%" + s[3:]
	})
}

// Key returns the key without a spelling that [Typed] divides into these names.
func Key(names []string) string {
	tokens := make([]string, len(names))
	for i, name := range names {
		tokens[i] = Token(name)
	}
	return strings.Join(tokens, ".")
}
