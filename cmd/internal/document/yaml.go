package document

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"

	"github.com/watchcast/watchcast/internal/base/textfile"
)

// ParseYAML returns the documents of a YAML stream, with aliases and merge keys expanded. It omits
// empty documents.
func ParseYAML(data []byte) (documents []Node, err error) {
	// JSON with comments is often valid YAML as well, in which the comments are parts of names and
	// values.
	if text := bytes.TrimSpace(data); len(text) > 0 && (text[0] == '{' || text[0] == '/') && countJSON(data) == nil && json.Valid(standardize(data)) {
		root, err := ParseJSON(data)
		return []Node{root}, err
	}
	if err := countYAML(data); err != nil {
		return nil, err
	}
	if bytes.Contains(data, []byte("%YAML")) {
		data = version12.ReplaceAll(data, []byte("${1}1"))
	}
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	r := yamlReader{room: maxAliasBytes}
	for {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return documents, nil
		} else if err != nil {
			return nil, syntaxError{yamlSyntaxError(data, err)}
		}
		root, err := r.node(document.Content[0], false)
		if err != nil {
			return nil, err
		}
		if root.Kind != Null {
			documents = append(documents, root)
		}
	}
}

// version12 matches the directive for YAML 1.2. The library reads that version, but accepts only
// the directive for 1.1.
var version12 = regexp.MustCompile(`(?m)^(%YAML[ \t]+1\.)2\b`)

// maxAliasBytes limits the bytes that aliases may add, because a few lines of them can exhaust any
// memory.
const maxAliasBytes = 64 << 20

// nodeBytes is what each repeated name or value counts for, in addition to its text.
const nodeBytes = 64

var errAliasBytes = fmt.Errorf("the aliases expand to more than %d MiB; write the values out", maxAliasBytes>>20)

// yamlReader converts the parser's nodes.
type yamlReader struct {
	room    int          // bytes that aliases may still add
	aliases []*yaml.Node // anchors that are being expanded
}

// node converts y, which is inside brackets or braces if flow is set.
func (r *yamlReader) node(y *yaml.Node, flow bool) (n Node, err error) {
	if len(r.aliases) > 0 {
		if err := r.expand(y); err != nil {
			return n, err
		}
	}
	if err := checkTag(y); err != nil {
		return n, err
	}
	n.Line, flow = int32(y.Line), flow || y.Style&yaml.FlowStyle != 0
	switch y.Kind {
	case yaml.AliasNode:
		if slices.Contains(r.aliases, y.Alias) {
			return n, Errorf(y.Line, "*%s contains itself", y.Value)
		}
		r.aliases = append(r.aliases, y.Alias)
		n, err = r.node(y.Alias, false)
		r.aliases = r.aliases[:len(r.aliases)-1]
		n.Line = int32(y.Line)
	case yaml.SequenceNode:
		n.Kind, n.Children = List, make([]Node, len(y.Content))
		for i := 0; i < len(y.Content) && err == nil; i++ {
			n.Children[i], err = r.node(y.Content[i], flow)
		}
	case yaml.MappingNode:
		n.Kind = Map
		n.Children, err = r.members(y, flow)
	default:
		return yamlScalar(y, flow)
	}
	return n, err
}

// expand accounts for a node that an alias repeats. [aliasCounter] has only estimated that.
func (r *yamlReader) expand(y *yaml.Node) error {
	r.room -= nodeBytes + len(y.Value)
	if r.room < 0 {
		return Errorf(y.Line, "%w", errAliasBytes)
	}
	return nil
}

var yamlKinds = map[string]Kind{
	"!!null": Null, "!!str": String, "!!merge": String, "!!int": Number, "!!float": Number, "!!bool": Bool, "!!timestamp": Time, "!!binary": Binary,
}

// checkTag rejects a tag that [Node] cannot represent. Dropping one, such as !override, would
// change the file's meaning.
func checkTag(y *yaml.Node) error {
	tag := y.ShortTag()
	_, scalar := yamlKinds[tag]
	switch {
	case y.Kind == yaml.AliasNode,
		y.Kind == yaml.ScalarNode && scalar,
		y.Kind == yaml.MappingNode && tag == "!!map",
		y.Kind == yaml.SequenceNode && tag == "!!seq":
		return nil
	case y.Kind == yaml.ScalarNode: // the tag may be a password that starts with !, or its first word
		return Errorf(y.Line, "! starts a tag, which is not supported; if the value is text, put it in quotes")
	}
	return Errorf(y.Line, "the tag %s is not supported", tag)
}

func yamlScalar(y *yaml.Node, flow bool) (Node, error) {
	kind := yamlKinds[y.ShortTag()]
	n := Node{Line: int32(y.Line), Kind: kind, Text: y.Value, Plain: y.Style == 0, Bare: isBare(y)}
	switch {
	case kind == Null:
		n.Text, n.Blank = "", n.Plain && y.Value == ""
	case kind == Binary:
		raw, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(y.Value), ""))
		if err != nil {
			return n, Errorf(y.Line, "the value after !!binary is not base64")
		}
		n.Text = string(raw)
	case n.Plain:
		return n, checkPlain(y, flow)
	}
	return n, nil
}

func isBare(y *yaml.Node) bool { return y.Style&yaml.DoubleQuotedStyle == 0 }

// slashComment matches the start of a // or /* comment, but not a URL or a glob such as /tmp/*.
var slashComment = regexp.MustCompile(`^// | //|(^| )/\* |/\* .* \*/`)

// checkPlain rejects unquoted text that YAML accepts, but that was meant as syntax.
func checkPlain(y *yaml.Node, flow bool) error {
	if flow && slashComment.MatchString(y.Value) {
		return slashCommentError(y)
	}
	// A no-break space is a mistake where YAML expects a space: as indentation, or after a colon or
	// a dash.
	afterColon := false
	for i, r := range y.Value {
		if err := textfile.CheckRune(r); err != nil && (i == 0 || afterColon) {
			return Errorf(y.Line, "it %w", err)
		}
		afterColon = r == ':' || i == 0 && r == '-'
	}
	return nil
}

func slashCommentError(y *yaml.Node) error {
	return Errorf(y.Line, "// and /* do not start a comment in YAML; use #, or put the text in quotes")
}

// members returns the members of a mapping. Those merged by << stand where it does, and a member
// that overrides one takes its place.
func (r *yamlReader) members(y *yaml.Node, flow bool) ([]Node, error) {
	list := memberList{members: make([]Node, 0, len(y.Content)/2)}
	var merges []yamlMerge
	mergeAt := 0 // how many members precede the first <<
	for pair := range slices.Chunk(y.Content, 2) {
		value, err := r.node(pair[1], flow)
		if err != nil {
			return nil, err
		}
		if pair[0].ShortTag() == "!!merge" {
			if merges == nil {
				mergeAt = len(list.members)
			}
			merges = append(merges, yamlMerge{int32(pair[0].Line), value})
			continue
		}
		if value.Name, value.BareName, err = r.name(pair[0], flow); err == nil {
			err = list.add(value, int32(pair[0].Line))
		}
		if err != nil {
			return nil, err
		}
	}
	if merges == nil {
		return list.members, nil
	}
	merged, err := mergedMembers(merges, list)
	if err != nil {
		return nil, err
	}
	var all memberList
	for _, m := range slices.Concat(list.members[:mergeAt], merged, list.members[mergeAt:]) {
		if own, overrides := list.first[m.Name]; overrides {
			m = list.members[own.index]
		}
		if _, placed := all.first[m.Name]; !placed {
			_ = all.add(m, m.Line) // fails only for a repeated name
		}
	}
	return all.members, nil
}

// yamlMerge is a << and its value.
type yamlMerge struct {
	line  int32
	value Node
}

// mergedMembers returns the members that merges bring into a map with the members own. Within one
// <<, the first map with a name wins. Parsers differ on which of several << does, so those must agree.
func mergedMembers(merges []yamlMerge, own memberList) ([]Node, error) {
	var merged memberList
	for _, merge := range merges {
		sources := []Node{merge.value}
		if merge.value.Kind == List {
			sources = merge.value.Children
		}
		seen := make(map[string]bool)
		for _, source := range sources {
			if source.Kind != Map {
				return nil, Errorf(merge.line, "<< needs a map or a list of maps")
			}
			for _, m := range source.Children {
				if seen[m.Name] {
					continue
				}
				seen[m.Name] = true
				_, overridden := own.first[m.Name]
				if err := merged.add(m, merge.line); err != nil && !overridden {
					return nil, Errorf(merge.line, "%.100q is ambiguous, because the << in line %d gives it another value; "+
						"use one << with a list, as in <<: [*a, *b], where the first map wins", m.Name, merged.first[m.Name].line)
				}
			}
		}
	}
	return merged.members, nil
}

func (r *yamlReader) name(y *yaml.Node, flow bool) (name string, bare bool, err error) {
	repeated := len(r.aliases) > 0 || y.Kind == yaml.AliasNode
	if y.Kind == yaml.AliasNode {
		y = y.Alias
	}
	if repeated {
		if err := r.expand(y); err != nil {
			return "", false, err
		}
	}
	name = y.Value
	switch {
	case y.Kind != yaml.ScalarNode:
		return "", false, Errorf(y.Line, "a list or map is used as a name; put text with brackets or braces, such as {{ x }}, in quotes")
	case y.Style != 0:
		err = checkTag(y)
	case strings.HasPrefix(name, "//") && (flow || strings.ContainsAny(name, ` "`)) || strings.HasPrefix(name, "/* "):
		err = slashCommentError(y)
	default: // between words, a no-break space may be intended
		first, _ := utf8.DecodeRuneInString(name)
		last, _ := utf8.DecodeLastRuneInString(name)
		if err := textfile.CheckVisible(string([]rune{first, last})); err != nil {
			return "", false, Errorf(y.Line, "a name %w", err)
		}
		err = checkPlain(y, false)
	}
	return name, isBare(y), err
}
