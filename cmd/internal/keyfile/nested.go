package keyfile

import (
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

// nested returns entries as a tree: db.host is host below db. It keeps their order.
//
// [decoder.members] joins the names again. So a key may keep its dots wherever a name below another one would have another
// meaning: if db itself has a value, db.host stays db.host.
func nested(entries []Entry) []document.Node {
	rest := make([]string, len(entries))
	for i, e := range entries {
		rest[i] = e.Key
	}
	return nestedBelow(entries, rest, deepest)
}

// deepest limits the levels of a file. With hundreds of them the indentation would be far longer than the keys.
const deepest = 32

// nestedBelow is nested for entries that have the names rest in an object, with as many levels below it.
func nestedBelow(entries []Entry, rest []string, levels int) (all []document.Node) {
	taken := make(map[string]bool)
	for _, name := range rest {
		taken[name] = true
	}
	for i := 0; i < len(entries); {
		name, _, _ := strings.Cut(rest[i], ".")
		end := i
		var below []string
		for ; end < len(entries); end++ {
			first, after, ok := strings.Cut(rest[end], ".")
			if !ok || first != name {
				break
			}
			below = append(below, after)
		}
		if len(below) > 0 && levels > 0 && !taken[name] && mayNest(name, below) {
			taken[name] = true
			all = append(all, document.Node{Name: nameOf(name), Kind: document.Map, Children: nestedBelow(entries[i:end], below, levels-1)})
			i = end
			continue
		}
		for end = max(end, i+1); i < end; i++ {
			n := wrap(entries[i], stringNode("", string(entries[i].Value)))
			n.Name = nameOf(rest[i])
			all = append(all, n)
		}
	}
	return all
}

// mayNest reports whether names can be read again as those in an object with this name.
func mayNest(name string, below []string) bool {
	return name != "" && !slices.ContainsFunc(below, func(key string) bool {
		first, _, _ := strings.Cut(key, ".")
		return key == "" || isWrapperName(first) || name == "header" && first == "cluster_id" // see isEtcdExport
	})
}
