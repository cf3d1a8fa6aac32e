package follow

import (
	"errors"
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
)

// Keys are a state of the keys that match a pattern, or of layers.
type Keys = mirror.Snapshot

type keptError struct{ error }

// KeptErrorf returns an error that means the caller has kept its current data, because the new keys
// would empty it or come from another cluster that lacks most of it. The usual causes are a
// misspelled pattern, an accidental deletion, and a node with the wrong data directory.
func KeptErrorf(format string, args ...any) error { return keptError{fmt.Errorf(format, args...)} }

// NoKeysError is the error from [KeptErrorf] for a pattern that matches nothing, with its
// consequence.
func NoKeysError(pattern, consequence string) error {
	advice := "correct the pattern"
	if hint := connect.PrefixHint(pattern); hint != "" {
		advice += " (" + strings.TrimPrefix(hint, "; ") + ")"
	}
	return KeptErrorf("no key matches %q, so %s; %s, check that this is the right cluster, or pass --allow-empty", pattern, consequence, advice)
}

// IsKept reports whether err comes from [KeptErrorf].
func IsKept(err error) bool { return errors.As(err, new(keptError)) }

// ScopeOf returns the scope of a command's patterns. Several of them are layers.
func ScopeOf(patterns []string) mirror.Scope {
	return mirror.Scope{Patterns: patterns, Layered: len(patterns) > 1}
}

// Short returns the name of a key in a state of scope: without the tokens before the first wildcard.
func Short(scope mirror.Scope, key string) string {
	if scope.Layered {
		return key
	}
	return keyfile.Short(scope.Patterns[0], key)
}

// Entries returns the keys in s for a [keyfile.Codec].
func Entries(scope mirror.Scope, s *fanout.State) []keyfile.Entry {
	all := make([]keyfile.Entry, 0, s.Len())
	for e := range s.All() {
		all = append(all, keyfile.Entry{
			Key: Short(scope, e.Key), Value: e.Value, Form: e.Form, Layer: hooks.Layer(e), FirstLayer: hooks.FirstLayer(e), Stored: s.StoredKey(e.Key),
		})
	}
	return all
}
