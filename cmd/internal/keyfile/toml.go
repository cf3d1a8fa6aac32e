package keyfile

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

func encodeTOML(root document.Node) ([]byte, error) {
	var w tomlWriter
	w.table("", root)
	if w.err == nil && len(w.data) > document.MaxTOMLBytes {
		return nil, fmt.Errorf("a TOML file is limited to %d MiB; use .json or .yaml", document.MaxTOMLBytes>>20)
	}
	return w.data, w.err
}

// checkTOML returns an error that names the key of e if TOML cannot express its node.
func checkTOML(e Entry, n document.Node) error {
	for _, child := range n.Children {
		if err := checkTOML(e, child); err != nil {
			return err
		}
	}
	if _, err := tomlScalar(n); err != nil {
		return fmt.Errorf("%s: %w", e.describe(), err)
	}
	return nil
}

// isTOMLTable reports whether n can be written under headers: it is a map, or a list of maps.
func isTOMLTable(n document.Node) bool {
	isOther := func(item document.Node) bool { return item.Kind != document.Map }
	return n.Kind == document.Map || n.Kind == document.List && len(n.Children) > 0 && !slices.ContainsFunc(n.Children, isOther)
}

// tomlWriter writes maps in their order, which the library would sort. It leaves only the spelling
// of names and scalars to the library.
type tomlWriter struct {
	data        []byte
	afterHeader bool
	err         error // the first
}

// table writes the members of a map. path is its name in headers, with a final dot. Everything after
// a header belongs to it, so a map that precedes another kind of value gets dotted names instead.
func (w *tomlWriter) table(path string, n document.Node) {
	assigned := len(n.Children)
	for assigned > 0 && isTOMLTable(n.Children[assigned-1]) {
		assigned--
	}
	w.assign("", n.Children[:assigned])
	for _, m := range n.Children[assigned:] {
		name := path + w.name(m.Name)
		header, tables := "["+name+"]\n", []document.Node{m}
		if m.Kind == document.List {
			header, tables = "[["+name+"]]\n", m.Children
		}
		for _, table := range tables {
			if len(w.data) > 0 && !w.afterHeader {
				w.data = append(w.data, '\n')
			}
			w.data, w.afterHeader = append(w.data, header...), true
			w.table(name+".", table)
		}
	}
}

func (w *tomlWriter) assign(prefix string, members []document.Node) {
	for _, m := range members {
		name := prefix + w.name(m.Name)
		if isBranch(m) {
			w.assign(name+".", m.Children)
			continue
		}
		w.data = append(w.data, name+" = "...)
		w.value(m)
		w.data, w.afterHeader = append(w.data, '\n'), false
	}
}

// value writes n on one line.
func (w *tomlWriter) value(n document.Node) {
	if n.Kind < document.Map {
		scalar, err := tomlScalar(n)
		w.err = cmp.Or(w.err, err)
		w.data = append(w.data, w.spell(scalar)...)
		return
	}
	w.data = append(w.data, bracketsOf(n)[0])
	for i, child := range n.Children {
		if i > 0 {
			w.data = append(w.data, ", "...)
		}
		if n.Kind == document.Map {
			w.data = append(w.data, w.name(child.Name)+" = "...)
		}
		w.value(child)
	}
	w.data = append(w.data, bracketsOf(n)[1])
}

var bareTOMLName = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)

func (w *tomlWriter) name(name string) string {
	if bareTOMLName.MatchString(name) {
		return name
	}
	return w.spell(name)
}

func (w *tomlWriter) spell(scalar any) string {
	line, err := toml.Marshal(struct{ V any }{scalar})
	w.err = cmp.Or(w.err, err)
	return strings.TrimSuffix(strings.TrimPrefix(string(line), "V = "), "\n")
}

// tomlScalar converts a scalar for the library.
func tomlScalar(n document.Node) (value any, err error) {
	switch n.Kind {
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
