// Package typed interprets the form of a key: it turns stored bytes and a type into a value, keys
// and their spellings into names, and both into nested documents and Go values. Files, templates,
// settings and providers all read through it, and the Python and JavaScript clients follow the same
// rules.
package typed

// Rule is how a reader treats a value without a type, and a key without a spelling.
type Rule uint8

const (
	// Plain reads such a value as JSON only if that loses nothing, so 1.10 is a string.
	Plain Rule = iota
	// Typed reads what 0.20's import --typed has stored: any valid JSON means that JSON, and %2E is
	// a dot inside a name. It is the rule of --typed and of Go's settings.
	Typed
	// Strings reads every value as a string, even one that has a type.
	Strings
)
