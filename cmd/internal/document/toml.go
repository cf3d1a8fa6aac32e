package document

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/watchcast/watchcast/internal/base/textfile"
)

// MaxTOMLBytes is the maximum size of a TOML file. The library parses a whole list before its values
// can be counted.
const MaxTOMLBytes = 4 << 20

// ParseTOML parses TOML. Unlike the other parsers it normalizes numbers.
//
// WORKAROUND(go-toml): use toml.Unmarshal once it finds repeated names in linear time. Until then
// the library parses the expressions and scalars, and [tomlReader] puts them into tables.
func ParseTOML(data []byte) (Node, error) {
	if len(data) > MaxTOMLBytes {
		return Node{}, fmt.Errorf("a TOML file is limited to %d MiB; split it, or use JSON", MaxTOMLBytes>>20)
	}
	// TOML lets a multi-line string keep CRLF, but a value must not depend on the editor that saved
	// the file.
	data = bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n"))
	r := &tomlReader{members: make(map[tomlMember]*tomlItem)}
	root := &tomlItem{kind: unstable.Table}
	var err error
	r.Reset(data)
	for table := root; err == nil && r.NextExpression(); {
		if e := r.Expression(); e.Kind != unstable.KeyValue {
			table, err = r.header(root, e)
		} else if r.at, err = e.Raw.Offset, countTOML(new(budget), e.Value(), false); err == nil {
			err = r.assign(table, e)
		}
	}
	if syntax, ok := errors.AsType[*unstable.ParserError](r.Error()); ok {
		r.at = r.Range(syntax.Highlight).Offset
		return Node{}, syntaxError{r.describe(syntax)}
	}
	if err = cmp.Or(err, r.Error()); err != nil {
		return Node{}, r.describe(err)
	}
	for i, c := range data {
		if c == '\n' {
			r.newlines = append(r.newlines, uint32(i))
		}
	}
	n, err := r.node(root)
	if err != nil {
		return Node{}, r.describe(err)
	}
	return n, nil
}

// countTOML enforces the limits for one value, before its copy adds to the parser's memory.
func countTOML(b *budget, value *unstable.Node, inList bool) (err error) {
	inList = inList || value.Kind == unstable.Array
	for children := value.Children(); err == nil && children.Next(); {
		child := children.Node()
		if child.Kind == unstable.KeyValue {
			child = child.Value()
		}
		err = cmp.Or(b.spend(0, inList), countTOML(b, child, inList))
	}
	return err
}

// tomlReader enforces TOML's rules on defining each name once.
type tomlReader struct {
	unstable.Parser
	budget
	members  map[tomlMember]*tomlItem
	at       uint32   // offset of what is being read
	newlines []uint32 // their offsets
}

type tomlMember struct {
	table *tomlItem
	name  string
}

// tomlItem is a value, or a table that may still grow.
type tomlItem struct {
	name, text string
	children   []*tomlItem
	kind       unstable.Kind // of the syntax that defined it, or one of the two below
	at         uint32        // offset of that syntax
	depth      uint16
	inList     bool
}

const (
	impliedTable = unstable.Key      // a in the header [a.b]
	dottedTable  = unstable.KeyValue // a in a.b = 1
)

// add appends a child to a table or a list.
func (r *tomlReader) add(parent *tomlItem, name string, kind unstable.Kind) (*tomlItem, error) {
	item := &tomlItem{name: name, kind: kind, at: r.at, depth: parent.depth + 1, inList: parent.inList || parent.isList()}
	parent.children = append(parent.children, item)
	if !parent.isList() {
		r.members[tomlMember{parent, name}] = item
	}
	return item, r.spend(int(item.depth), item.inList)
}

func (t *tomlItem) isList() bool { return t.kind == unstable.Array || t.kind == unstable.ArrayTable }

// member returns the member that a part of a key names, and creates it if necessary. An existing
// one must be of a reusable kind.
func (r *tomlReader) member(table *tomlItem, part *unstable.Node, kind unstable.Kind, reusable ...unstable.Kind) (*tomlItem, error) {
	r.at = part.Raw.Offset
	item := r.members[tomlMember{table, string(part.Data)}]
	switch {
	case item == nil:
		return r.add(table, string(part.Data), kind)
	case !slices.Contains(reusable, item.kind):
		return nil, alreadySet(item.name, lineAt(r.Data(), int(item.at)))
	}
	return item, nil
}

// header returns the table that a [table] or [[list]] header opens.
func (r *tomlReader) header(table *tomlItem, e *unstable.Node) (_ *tomlItem, err error) {
	key := e.Key()
	for key.Next() && !key.IsLast() {
		if table, err = r.member(table, key.Node(), impliedTable, impliedTable, dottedTable, unstable.Table, unstable.ArrayTable); err != nil {
			return nil, err
		}
		if table.isList() {
			table = table.children[len(table.children)-1]
		}
	}
	if e.Kind == unstable.ArrayTable {
		if table, err = r.member(table, key.Node(), e.Kind, e.Kind); err != nil {
			return nil, err
		}
		return r.add(table, "", unstable.Table)
	}
	if table, err = r.member(table, key.Node(), e.Kind, impliedTable); err == nil {
		table.kind, table.at = e.Kind, r.at
	}
	return table, err
}

// assign adds key = value to a table.
func (r *tomlReader) assign(table *tomlItem, e *unstable.Node) (err error) {
	key := e.Key()
	for key.Next() && !key.IsLast() {
		if table, err = r.member(table, key.Node(), dottedTable, dottedTable); err != nil {
			return err
		}
	}
	item, err := r.member(table, key.Node(), e.Value().Kind)
	if err != nil {
		return err
	}
	return r.fill(item, e.Value())
}

// fill gives a new item its content.
func (r *tomlReader) fill(item *tomlItem, value *unstable.Node) (err error) {
	if value.Kind != unstable.Array && value.Kind != unstable.InlineTable {
		item.text, item.at = string(value.Data), value.Raw.Offset
	}
	for children := value.Children(); err == nil && children.Next(); {
		var child *tomlItem
		if value.Kind == unstable.InlineTable {
			err = r.assign(item, children.Node())
		} else if child, err = r.add(item, "", children.Node().Kind); err == nil {
			err = r.fill(child, children.Node())
		}
	}
	return err
}

func (r *tomlReader) node(item *tomlItem) (n Node, err error) {
	line, _ := slices.BinarySearch(r.newlines, item.at)
	n = Node{Name: item.name, Text: item.text, Line: int32(line + 1)}
	switch item.kind {
	case unstable.String:
		n.Kind = String
	case unstable.Bool:
		n.Kind = Bool
	case unstable.Array, unstable.ArrayTable:
		n.Kind, n.Children = List, make([]Node, len(item.children))
	case unstable.Table, unstable.InlineTable, impliedTable, dottedTable:
		n.Kind, n.Children = Map, make([]Node, len(item.children))
	default:
		r.at = item.at
		n.Kind, n.Text, err = tomlNumberOrTime(item.text)
	}
	for i := 0; i < len(n.Children) && err == nil; i++ {
		n.Children[i], err = r.node(item.children[i])
	}
	return n, err
}

// tomlNumberOrTime checks the range of a number, date or time, and normalizes its spelling.
func tomlNumberOrTime(text string) (Kind, string, error) {
	var file struct{ V any }
	if err := toml.Unmarshal([]byte("V="+text), &file); err != nil {
		return Null, "", err
	}
	switch v := file.V.(type) {
	case int64:
		return Number, strconv.FormatInt(v, 10), nil
	case float64:
		if math.IsInf(v, 0) || math.IsNaN(v) {
			return Number, strings.ToLower(strings.TrimPrefix(fmt.Sprint(v), "+")), nil
		}
		return Number, formatFloat(v), nil
	case time.Time:
		return Time, v.Format(time.RFC3339Nano), nil
	}
	return Time, fmt.Sprint(file.V), nil // a local date or time
}

// describe adds the line and advice to an error about what was read last.
func (r *tomlReader) describe(err error) error {
	line, advice := lineAt(r.Data(), int(r.at)), ""
	if invisible := textfile.CheckVisible(lineOf(r.Data(), line)); invisible != nil {
		advice = "; it " + invisible.Error()
	}
	message := quotedNumber.ReplaceAllString(strings.TrimPrefix(err.Error(), "toml: "), "")
	return Errorf(line, "%s%s", strings.Join(strings.Fields(message), " "), advice)
}

// quotedNumber matches the part of a strconv error that repeats the value.
var quotedNumber = regexp.MustCompile(`strconv\.\w+: parsing "[^"]*": `)
