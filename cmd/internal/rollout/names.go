package rollout

import (
	"regexp"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const maxShownKey = 80 // characters of a key, or of a part of it

var notInNameToken = regexp.MustCompile(`[^\w-]`)

// place splits a key of the form PREFIX.GROUP.NAME.ID, in which the group may be empty. Other keys
// have no ID.
func place(key, name, prefix string) (group, id string) {
	tokens := strings.Split(strings.TrimPrefix(key, prefix+"."), ".")
	n := len(tokens)
	if name == "" || n < 2 || tokens[n-2] != notInNameToken.ReplaceAllString(name, "-") {
		return "", ""
	}
	return strings.Join(tokens[:n-2], "."), tokens[n-1]
}

// shortKey returns a report's key for display.
func shortKey(key, prefix string) string {
	return protocol.Printable(strings.TrimPrefix(key, prefix+"."), maxShownKey)
}

// label makes names unique. Where they are equal it adds the group, the patterns and the ID, as far
// as needed.
func label(all []verdict, prefix string) {
	byName := make(map[string][]*verdict, len(all))
	for i, v := range all {
		byName[v.Name] = append(byName[v.Name], &all[i])
	}
	for name, same := range byName {
		if name != "" && len(same) == 1 {
			continue
		}
		var placed []*verdict
		for _, v := range same {
			if v.consumer.id == "" {
				v.Name = shortKey(v.Key, prefix)
			} else {
				placed = append(placed, v)
			}
		}
		qualify(placed, nil, 0)
	}
}

var qualifiers = []func(*consumer) string{
	func(c *consumer) string { return c.group },
	func(c *consumer) string { return strings.Join(c.patterns, " ") },
	func(c *consumer) string { return c.id },
}

// qualify tells apart verdicts that agree in their name and in the qualifiers before depth, of
// which shown are displayed.
func qualify(same []*verdict, shown []string, depth int) {
	if len(same) == 1 && depth > 0 || depth == len(qualifiers) {
		for _, v := range same {
			if len(shown) > 0 {
				v.Name += " (" + strings.Join(shown, ", ") + ")"
			}
		}
		return
	}
	parts := make(map[string][]*verdict)
	for _, v := range same {
		text := qualifiers[depth](v.consumer)
		parts[text] = append(parts[text], v)
	}
	for text, part := range parts {
		if text != "" && (len(parts) > 1 || depth == 0) {
			qualify(part, append(slices.Clip(shown), protocol.Printable(text, maxShownKey)), depth+1)
		} else {
			qualify(part, shown, depth+1)
		}
	}
}

// outermost omits the prefixes that are under another one, and returns the leading tokens that all
// share.
func outermost(prefixes []string) (kept []string, shared string) {
	for _, prefix := range slices.Sorted(slices.Values(prefixes)) {
		if !slices.ContainsFunc(kept, func(outer string) bool { return strings.HasPrefix(prefix+".", outer+".") }) {
			kept = append(kept, prefix)
		}
	}
	shared = kept[0]
	for _, prefix := range kept {
		for shared != "" && !strings.HasPrefix(prefix+".", shared+".") {
			shared = shared[:max(strings.LastIndexByte(shared, '.'), 0)]
		}
	}
	return kept, shared
}
