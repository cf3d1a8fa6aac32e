package keytree

import (
	"net/url"
	"slices"
	"strings"
)

// Filter is a fanout.Filter, which this package cannot import.
type Filter[F any] interface {
	Each() []F
	Key() (string, bool)
	Prefix() string
	String() string
}

// Patterns is a set of keys and patterns, arranged so that a [Search] can skip the keys that none
// of them matches. Any goroutine may use it.
type Patterns struct {
	prefix string // of all matching keys
	root   trie
}

// trie holds what is left of the patterns after some tokens. It works on keys, not on their subject
// forms, because escaping changes the order.
type trie struct {
	literals []edge // sorted by text
	star     edge   // the token *
	tail     bool   // the token >
}

// edge is one token of some patterns.
type edge struct {
	text string // the token, and the dot after it unless it is the last
	last bool   // a pattern ends with text
	next *trie  // the patterns that continue after text; nil if there are none
}

// Compile returns the patterns of a filter.
func Compile[F Filter[F]](filter F) *Patterns { return CompileSome(filter.Prefix(), filter.Each()) }

// CompileSome is [Compile] for some parts of a filter whose keys have a prefix.
func CompileSome[F Filter[F]](prefix string, parts []F) *Patterns {
	p := &Patterns{prefix: prefix}
	for _, f := range parts {
		if key, one := f.Key(); one {
			p.root.addKey(key)
		} else {
			p.root.addPattern(f.String())
		}
	}
	return p
}

func (t *trie) addKey(key string) {
	for end := TokenEnd(key); end >= 0; end = TokenEnd(key) {
		t, key = t.literal(key[:end+1]).descend(), key[end+1:]
	}
	t.literal(key).last = true
}

func (t *trie) addPattern(pattern string) {
	for {
		token, rest, more := strings.Cut(pattern, ".")
		if token == ">" {
			t.tail = true
			return
		}
		e := &t.star
		if token != "*" {
			text, _ := url.PathUnescape(pattern[:len(pattern)-len(rest)]) // the pattern is valid
			e = t.literal(text)
		}
		if !more {
			e.last = true
			return
		}
		t, pattern = e.descend(), rest
	}
}

// literal returns the edge with a text, which it adds if necessary.
func (t *trie) literal(text string) *edge {
	i, found := t.find(text)
	if !found {
		t.literals = slices.Insert(t.literals, i, edge{text: text})
	}
	return &t.literals[i]
}

func (t *trie) find(text string) (int, bool) {
	return slices.BinarySearchFunc(t.literals, text, func(e edge, text string) int { return strings.Compare(e.text, text) })
}

func (e *edge) descend() *trie {
	if e.next == nil {
		e.next = new(trie)
	}
	return e.next
}

// match reports whether key matches, given that key[:at] leads to t. If not, it returns where to
// continue: no key above key and below from matches. If from is empty, no higher key that starts
// with key[:at] matches.
func (t *trie) match(key string, at int) (matches bool, from string) {
	if t.tail {
		return true, ""
	}
	next, last := len(key), true // where the next token starts
	if end := TokenEnd(key[at:]); end >= 0 {
		next, last = at+end+1, false
	}
	i, found := t.find(key[at:next])
	if found {
		switch e := &t.literals[i]; {
		case last && e.last:
			return true, ""
		case e.next == nil:
		case last: // the key ends with a dot, and longer keys continue from there
			from = key
		default:
			if matches, from = e.next.match(key, next); matches {
				return true, ""
			}
		}
		i++
	}
	if from == "" && i < len(t.literals) {
		from = key[:at] + t.literals[i].text
	}
	if !t.star.last && t.star.next == nil {
		return false, from
	}
	if last {
		return t.star.last, key
	}
	var other string
	if t.star.next != nil {
		if matches, other = t.star.next.match(key, next); matches {
			return true, ""
		}
	}
	if other == "" {
		other = EndOf(key[:next])
	}
	if from == "" || other < from {
		from = other
	}
	return false, from
}

// TokenEnd returns the index of the dot after the first token of a key, or -1 if there is only one
// token. As in a key's subject form, a leading or trailing dot belongs to a token.
func TokenEnd(key string) int {
	end := strings.IndexByte(key[1:], '.') + 1
	if end == 0 || end == len(key)-1 {
		return -1
	}
	return end
}

// EndOf returns the lowest possible key after all keys with a prefix, which ends with a dot.
func EndOf(prefix string) string { return prefix[:len(prefix)-1] + string('.'+1) }
