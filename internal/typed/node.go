package typed

import "strings"

// Node is a position in a tree of keys. The zero Node is an empty root.
type Node struct {
	Name    string // in the parent
	Key     string
	Value   []byte
	Exists  bool    // whether Key has a value
	Members []*Node // in the order in which they were added

	byToken map[string]*Node
}

// At returns the node of a key in the tree whose root is n, and creates it if necessary.
func (n *Node) At(key string) *Node {
	end := -1
	for token := range strings.SplitSeq(key, ".") {
		end += 1 + len(token)
		member := n.byToken[token]
		if member == nil {
			if n.byToken == nil {
				n.byToken = make(map[string]*Node)
			}
			member = &Node{Name: Name(token), Key: key[:end]}
			n.byToken[token], n.Members = member, append(n.Members, member)
		}
		n = member
	}
	return n
}

// Set sets the value of n.
func (n *Node) Set(value []byte) { n.Value, n.Exists = value, true }

// Clash returns a key under n if n would have to be both a value and a map. Otherwise it returns
// "".
func (n *Node) Clash() string {
	if !n.Exists || len(n.Members) == 0 || IsPlaceholder(n.Value) {
		return ""
	}
	under := n.Members[0]
	for !under.Exists && len(under.Members) > 0 {
		under = under.Members[0]
	}
	return under.Key
}
