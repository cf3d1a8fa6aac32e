package keyfile

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// nester turns entries into a document, in which db.host is the member host of db.
type nester struct {
	Codec
	entries []Entry
}

// nested returns the entries as a map, in their order.
func (c Codec) nested(entries []Entry) (document.Node, error) {
	all := make([]typed.Entry, len(entries))
	for i, e := range entries {
		all[i] = typed.Entry{Key: e.Key, Value: e.Value, Form: e.Form, Layer: e.Layer}
		if e.Key == emptyNameKey && e.Spelling == 0 {
			all[i].Key = ""
		}
		if c.Exact && !c.Typed && e.Type == 0 {
			all[i].Type = form.String // keeps a null or {} that has keys under it
		}
	}
	n, tree := nester{c, entries}, c.Rule().Tree(all)
	members, err := n.members(tree, false)
	root := document.Node{Kind: document.Map, Children: members}
	if c.Exact && isEtcdExport(root) {
		root.Children, err = n.members(flatten("", tree), false)
	}
	return root, err
}

// members returns the members of one map. If literal is set, the map's name has a % that is not
// escaped, so [keyOf] will not unescape theirs either.
func (n nester) members(members []typed.Member, literal bool) ([]document.Node, error) {
	nodes := make([]document.Node, 0, len(members))
	ordered := 0 // the nodes up to the last that has a rank and is not a table
	for _, m := range members {
		name, literalBelow := m.Name, literal
		if !utf8.ValidString(name) || strings.Contains(name, "%") && !literal && !n.Typed && !n.hasSpelling(m) {
			name = nameOf(name)
		} else if hasForeignEscape(name) {
			literalBelow = true
		}
		if m.Members == nil {
			node, ok, err := n.value(n.entries[m.Index])
			if err != nil {
				return nil, err
			}
			if node.Name = name; ok {
				nodes = append(nodes, node)
				if n.entries[m.Index].Place().IsRank() && !isTOMLTable(node) {
					ordered = len(nodes)
				}
			}
			continue
		}
		children, err := n.members(m.Members, literalBelow)
		branch := []document.Node{{Name: name, Kind: document.Map, Children: children}}
		if n.Exact && isWrapper(branch[0]) {
			branch, err = n.members(flatten(m.Name+".", m.Members), literal)
		}
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, branch...)
	}
	if n.Format == TOML {
		moveTablesLast(nodes[ordered:])
	}
	return nodes, nil
}

// value returns the node for an entry, or false if the file omits it.
func (n nester) value(e Entry) (node document.Node, ok bool, err error) {
	node = n.wrap(e)
	switch {
	case n.Format != TOML:
	case node.Kind == document.Null && !n.Typed:
		n.notify("the file omits %s, because TOML has no null", e.describe())
		return node, false, nil
	default:
		err = checkTOML(e, node)
	}
	return node, true, err
}

// hasSpelling reports whether any key at or under m has one.
func (n nester) hasSpelling(m typed.Member) bool {
	if m.Members == nil {
		return n.entries[m.Index].Spelling != 0
	}
	return slices.ContainsFunc(m.Members, n.hasSpelling)
}

// flatten returns the values under members with dotted names, for a map that import would mistake
// for something else.
func flatten(prefix string, members []typed.Member) (flat []typed.Member) {
	for _, m := range members {
		if m.Name = prefix + m.Name; m.Members == nil {
			flat = append(flat, m)
		} else {
			flat = append(flat, flatten(m.Name+".", m.Members)...)
		}
	}
	return flat
}
