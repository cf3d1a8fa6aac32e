package keyfile

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

func encodeTOML(root document.Node) ([]byte, error) {
	value, err := tomlValue(root, "")
	if err != nil {
		return nil, err
	}
	data, err := toml.Marshal(value)
	if err == nil && len(data) > document.MaxTOMLBytes {
		return nil, fmt.Errorf("a TOML file is limited to %d MiB; use .json or .yaml", document.MaxTOMLBytes>>20)
	}
	return data, err
}

// tomlValue converts n, which is at path, for the library.
func tomlValue(n document.Node, path string) (value any, err error) {
	switch n.Kind {
	case document.Map:
		table := make(map[string]any, len(n.Children))
		for _, m := range n.Children {
			if table[m.Name], err = tomlValue(m, path+"."+m.Name); err != nil {
				return nil, err
			}
		}
		return table, nil
	case document.List:
		list := make([]any, len(n.Children))
		for i := 0; i < len(list) && err == nil; i++ {
			list[i], err = tomlValue(n.Children[i], path)
		}
		return list, err
	case document.Null:
		return nil, fmt.Errorf("%q is or contains null, which TOML does not have; change it, or use .json or .yaml", path[1:])
	case document.Bool:
		return n.Text == "true", nil
	case document.Number:
		if strings.ContainsAny(n.Text, ".eE") {
			value, err = strconv.ParseFloat(n.Text, 64)
		} else {
			value, err = strconv.ParseInt(n.Text, 10, 64)
		}
		if err != nil {
			return nil, fmt.Errorf("the number in %q is too large for TOML; store it in quotes, or use .json or .yaml", path[1:])
		}
		return value, nil
	}
	return n.Text, nil
}
