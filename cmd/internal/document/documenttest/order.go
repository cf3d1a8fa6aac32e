package documenttest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"hash/crc32"
	"maps"
	"slices"

	"github.com/pelletier/go-toml/v2/unstable"
	"go.yaml.in/yaml/v3"
)

// unsorted is a map that JSON and YAML write in an arbitrary order. TOML's library sorts it, but puts
// its tables last.
type unsorted map[string]any

func (m unsorted) names() []string {
	return slices.SortedFunc(maps.Keys(m), func(a, b string) int {
		return cmp.Compare(crc32.ChecksumIEEE([]byte(a)), crc32.ChecksumIEEE([]byte(b)))
	})
}

func (m unsorted) MarshalJSON() ([]byte, error) {
	var members [][]byte
	for _, name := range m.names() {
		member, err := json.Marshal(map[string]any{name: m[name]})
		if err != nil {
			return nil, err
		}
		members = append(members, member[1:len(member)-1])
	}
	return slices.Concat([]byte("{"), bytes.Join(members, []byte(",")), []byte("}")), nil
}

func (m unsorted) MarshalYAML() (any, error) {
	all := &yaml.Node{Kind: yaml.MappingNode}
	for _, name := range m.names() {
		var member yaml.Node
		if err := member.Encode(map[string]any{name: m[name]}); err != nil {
			return nil, err
		}
		all.Content = append(all.Content, member.Content...)
	}
	return all, nil
}

// EqualInOrder is like [Library.Equal], but the names must also be in the same order.
func (l Library) EqualInOrder(a, b []byte) bool {
	return l.Equal(a, b) && slices.Equal(l.names(a), l.names(b))
}

// jsonNames also returns the values that are strings.
func jsonNames(data []byte) (names []string) {
	for d := json.NewDecoder(bytes.NewReader(data)); ; {
		token, err := d.Token()
		if err != nil {
			return names
		}
		if name, ok := token.(string); ok {
			names = append(names, name)
		}
	}
}

func yamlNames(data []byte) (names []string) {
	var root yaml.Node
	_ = yaml.Unmarshal(data, &root) // Equal has checked it
	var visit func(*yaml.Node)
	visit = func(n *yaml.Node) {
		for i, child := range n.Content {
			if n.Kind == yaml.MappingNode && i%2 == 0 {
				names = append(names, child.Value)
			}
			visit(child)
		}
	}
	visit(&root)
	return names
}

func tomlNames(data []byte) (names []string) {
	var visit func(*unstable.Node)
	visit = func(n *unstable.Node) {
		if n.Kind == unstable.Key {
			names = append(names, string(n.Data))
		}
		for children := n.Children(); children.Next(); {
			visit(children.Node())
		}
	}
	var p unstable.Parser
	for p.Reset(data); p.NextExpression(); {
		visit(p.Expression())
	}
	return names
}
