package keyfile

import (
	"slices"
	"strings"
)

// branch is a name in a nested file, with an entry or with the names below it.
type branch struct {
	name  string
	entry Entry
	below []branch // nil for an entry
}

// nested returns entries as a tree: db.host is host below db. It keeps their order.
//
// [found.object] joins the names again. So a key may keep its dots wherever a name below another one would have another
// meaning: if db itself has a value, db.host stays db.host.
func nested(entries []Entry) []branch {
	rest := make([]string, len(entries))
	for i, e := range entries {
		rest[i] = e.Key
	}
	return nestedBelow(entries, rest, deepest)
}

// deepest limits the levels of a file. With hundreds of them the indentation would be far longer than the keys.
const deepest = 32

// nestedBelow is nested for entries that have the names rest in an object, with as many levels below it.
func nestedBelow(entries []Entry, rest []string, levels int) (all []branch) {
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
			all = append(all, branch{name: name, below: nestedBelow(entries[i:end], below, levels-1)})
			i = end
			continue
		}
		for end = max(end, i+1); i < end; i++ {
			all = append(all, branch{name: rest[i], entry: entries[i]})
		}
	}
	return all
}

// mayNest reports whether names can be read again as those in an object with this name.
func mayNest(name string, below []string) bool {
	return name != "" && !slices.ContainsFunc(below, func(key string) bool {
		first, _, _ := strings.Cut(key, ".")
		special := first == valueName || first == base64Name || first == ttlName
		return key == "" || special || name == "header" && first == "cluster_id" // as etcdctl writes it; see foreign
	})
}
