package keyfile

import (
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

// nested returns entries as a tree: db.host becomes the member host of db. It preserves their
// order.
//
// [decoder.addMembers] joins the names again, so a key can stay flat wherever nesting would change
// its meaning. For example, if db itself has a value, db.host stays db.host.
func nested(entries []Entry) []document.Node {
	rest := make([]string, len(entries))
	for i, e := range entries {
		rest[i] = e.Key
	}
	return nestedBelow(entries, rest, maxDepth)
}

// maxDepth limits the nesting of a file. With hundreds of levels, the indentation would dwarf the
// keys.
const maxDepth = 32

// nestedBelow returns the members of one map, nested at most levels deep. rest holds each key
// relative to that map.
func nestedBelow(entries []Entry, rest []string, levels int) (all []document.Node) {
	taken, leaves := make(map[string]bool), 0
	for _, name := range rest {
		if !strings.Contains(name, ".") {
			leaves++
		}
	}
	all = make([]document.Node, 0, leaves)
	for i := 0; i < len(rest) && leaves < len(rest); i++ { // without a map among the members, no name can clash
		if !strings.Contains(rest[i], ".") {
			taken[rest[i]] = true
		}
	}
	for i := 0; i < len(entries); {
		name, _, _ := strings.Cut(rest[i], ".")
		end := i
		for end < len(rest) && len(rest[end]) > len(name) && rest[end][len(name)] == '.' && strings.HasPrefix(rest[end], name) {
			end++
		}
		below := make([]string, end-i)
		for k := range below {
			below[k] = rest[i+k][len(name)+1:]
		}
		if len(below) > 0 && levels > 0 && !taken[name] && canNest(name, below) {
			taken[name] = true
			members := nestedBelow(entries[i:end], below, levels-1)
			all = append(all, document.Node{Name: nameOf(name), Kind: document.Map, Children: members})
			i = end
			continue
		}
		for end = max(end, i+1); i < end; i++ {
			n := wrap(entries[i], stringNode("", borrowString(entries[i].Value)))
			n.Name = nameOf(rest[i])
			all = append(all, n)
		}
	}
	return all
}

// canNest reports whether the keys in below would decode unchanged as the members of a map with
// this name.
func canNest(name string, below []string) bool {
	return name != "" && !slices.ContainsFunc(below, func(key string) bool {
		first, _, _ := strings.Cut(key, ".")
		return key == "" || isWrapperName(first) || name == "header" && first == "cluster_id" // see isEtcdExport
	})
}
