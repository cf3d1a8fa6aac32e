package keyfile

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

func encodeTOML(root document.Node) ([]byte, error) {
	value, err := tomlValue(root)
	if err != nil {
		return nil, err
	}
	data, err := toml.Marshal(value)
	if err == nil && len(data) > document.MaxTOMLBytes {
		return nil, fmt.Errorf("a TOML file is limited to %d MiB; use .json or .yaml", document.MaxTOMLBytes>>20)
	}
	return data, err
}

// checkTOML returns an error that names the key of e if TOML cannot express its node.
func checkTOML(e Entry, n document.Node) error {
	if _, err := tomlValue(n); err != nil {
		return fmt.Errorf("%s: %w", e.describe(), err)
	}
	return nil
}

// tomlValue converts n for the library.
func tomlValue(n document.Node) (value any, err error) {
	switch n.Kind {
	case document.Map:
		table := make(map[string]any, len(n.Children))
		for _, m := range n.Children {
			if table[m.Name], err = tomlValue(m); err != nil {
				return nil, err
			}
		}
		return table, nil
	case document.List:
		list := make([]any, len(n.Children))
		for i := 0; i < len(list) && err == nil; i++ {
			list[i], err = tomlValue(n.Children[i])
		}
		return list, err
	case document.Null:
		return nil, errors.New("the value is or contains null, which TOML does not have; change it, or use .json or .yaml")
	case document.Bool:
		return n.Text == "true", nil
	case document.Number:
		if strings.ContainsAny(n.Text, ".eE") {
			value, err = strconv.ParseFloat(n.Text, 64)
		} else {
			value, err = strconv.ParseInt(n.Text, 10, 64)
		}
		if err != nil {
			return nil, errors.New("a number is too large for TOML; store it with --type string, or use .json or .yaml")
		}
		return value, nil
	}
	if n.Plain {
		return bareTOML(n.Text), nil
	}
	return n.Text, nil
}

// bareTOML returns the date, time, infinity or NaN that text spells in TOML, and otherwise text.
func bareTOML(text string) any {
	var file struct{ V any }
	if toml.Unmarshal([]byte("V="+text), &file) != nil {
		return text
	}
	switch v := file.V.(type) {
	case int64:
		return text
	case float64:
		if !math.IsInf(v, 0) && !math.IsNaN(v) {
			return text
		}
	}
	return file.V
}
