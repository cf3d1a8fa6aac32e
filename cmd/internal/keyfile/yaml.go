package keyfile

import (
	"bytes"
	"encoding/base64"
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

// longestYAMLName is below the 1024 characters that a name may have without a question mark before it.
const longestYAMLName = 1000

// appendYAML appends names with their values. Indent comes before each line.
func appendYAML(data []byte, all []branch, indent string) []byte {
	for _, b := range all {
		name := nameOf(b.name)
		if !plainYAML(name) {
			name = quote(name)
		}
		if len(name) > longestYAMLName {
			name = "? " + name + "\n" + indent
		}
		data = append(data, indent+name+":"...)
		if b.below != nil {
			data = appendYAML(append(data, '\n'), b.below, indent+"  ")
			continue
		}
		data = append(data, " "+yamlValue(b.entry, indent+"  ")+"\n"...)
	}
	return data
}

// yamlValue returns the value of an entry. Indent comes before each line of a text with several ones.
func yamlValue(e Entry, indent string) string {
	value := string(e.Value)
	switch {
	case e.TTL == 0 && plainYAML(value):
		return value
	case e.TTL == 0 && blockYAML(value):
		body, feed := strings.CutSuffix(value, "\n")
		mark := "|"
		if !feed {
			mark = "|-"
		}
		return mark + "\n" + indent + strings.ReplaceAll(body, "\n", "\n"+indent)
	}
	return jsonValue(e)
}

// plainYAML reports whether every YAML parser reads text without quotes as this string.
func plainYAML(text string) bool {
	return plainWord.MatchString(text) && !otherThanString.MatchString(text)
}

var (
	plainWord       = regexp.MustCompile(`^[A-Za-z/][A-Za-z0-9_./@+-]*$`)
	otherThanString = regexp.MustCompile(`(?i)^(true|false|yes|no|on|off|y|n|null)$`)
)

// blockYAML reports whether text can be written as lines of their own, which people can read.
func blockYAML(text string) bool {
	body, _ := strings.CutSuffix(text, "\n")
	if !strings.Contains(text, "\n") || strings.IndexByte(" \t\n", text[0]) >= 0 {
		return false
	}
	for line := range strings.SplitSeq(body, "\n") {
		if strings.TrimSpace(line) == "" || strings.ContainsFunc(line, func(r rune) bool { return r == unicode.ReplacementChar || r != '\t' && !unicode.IsPrint(r) }) {
			return false
		}
	}
	return true
}

func decodeYAML(data []byte, f *found) error {
	documents := yaml.NewDecoder(bytes.NewReader(data))
	r := yamlReader{room: aliasRoom}
	for {
		var document yaml.Node
		err := documents.Decode(&document)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return badYAML(data, err)
		}
		root, err := r.node(&document)
		switch {
		case err != nil:
			return err
		case root.kind == null:
		case root.kind != object:
			return at(root.line, "there is no name; write each value as name: value, with a blank after the colon")
		default:
			if err := f.object("", root); err != nil {
				return err
			}
		}
	}
}

// badYAML returns a syntax error with advice for what people often do.
func badYAML(data []byte, err error) error {
	text := strings.TrimPrefix(err.Error(), "yaml: ")
	if !strings.HasPrefix(text, "line ") { // the parser leaves out the first one
		text = "line 1: " + text
	}
	switch {
	case bytes.ContainsRune(data, '\u00a0'):
		text += "; it has no-break spaces, as text from a web page does; replace them by blanks"
	case tabAtStart.Match(data):
		text += "; some lines begin with a tab; indent them with blanks"
	}
	return errors.New(text)
}

var tabAtStart = regexp.MustCompile(`(?m)^ *\t`)

// aliasRoom limits the bytes that aliases (*name) may add, because a few lines of them can stand for more
// than fits any memory.
const aliasRoom = 64 << 20

// yamlReader turns the parser's nodes into ours.
type yamlReader struct {
	room    int
	aliases []*yaml.Node // that are being read
}

func (r *yamlReader) node(y *yaml.Node) (n node, err error) {
	if len(r.aliases) > 0 {
		if r.room -= 64 + len(y.Value); r.room < 0 {
			return n, at(y.Line, "the aliases stand for more than %d MiB; write the values out", aliasRoom>>20)
		}
	}
	n.line = y.Line
	switch y.Kind {
	case yaml.DocumentNode:
		return r.node(y.Content[0])
	case yaml.AliasNode:
		if slices.Contains(r.aliases, y.Alias) {
			return n, at(y.Line, "*%s contains itself", y.Value)
		}
		r.aliases = append(r.aliases, y.Alias)
		n, err = r.node(y.Alias)
		r.aliases = r.aliases[:len(r.aliases)-1]
		n.line = y.Line
		return n, err
	case yaml.SequenceNode:
		n.kind = list
		for _, item := range y.Content {
			one, err := r.node(item)
			if err != nil {
				return n, err
			}
			n.items = append(n.items, one)
		}
		return n, nil
	case yaml.MappingNode:
		n.kind = object
		n.members, err = r.members(y)
		return n, err
	}
	n.text = y.Value
	switch tag := y.ShortTag(); tag {
	case "!!null":
		n.text = ""
	case "!!str":
		n.kind = text
	case "!!int", "!!float", "!!bool", "!!timestamp":
		n.kind = literal
	case "!!binary":
		raw, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(y.Value), ""))
		if err != nil {
			return n, at(y.Line, "the value after !!binary is not base64")
		}
		n.kind, n.text = binary, string(raw)
	default:
		return n, at(y.Line, "the tag %s is not known; write the value without it", tag)
	}
	return n, nil
}

// members returns the members of a mapping. Those that << takes over come last, unless the mapping has
// the same names itself.
func (r *yamlReader) members(y *yaml.Node) (all []member, err error) {
	seen := make(lines)
	var merged []member
	for i := 0; i+1 < len(y.Content); i += 2 {
		name := y.Content[i]
		value, err := r.node(y.Content[i+1])
		if err != nil {
			return nil, err
		}
		if name.ShortTag() == "!!merge" {
			more := []node{value}
			if value.kind == list {
				more = value.items
			}
			for _, n := range more {
				if n.kind != object {
					return nil, at(name.Line, "<< needs names and values, or a list of such")
				}
				merged = append(merged, n.members...)
			}
			continue
		}
		if name.Kind == yaml.AliasNode {
			name = name.Alias
		}
		if name.Kind != yaml.ScalarNode {
			return nil, at(name.Line, "a name is a list or has names itself; write text, in quotes if it has brackets")
		}
		if err := seen.add(name.Value, y.Content[i].Line); err != nil {
			return nil, err
		}
		all = append(all, member{name.Value, value})
	}
	for _, m := range merged {
		if _, own := seen[m.name]; !own {
			seen[m.name] = m.value.line
			all = append(all, m)
		}
	}
	return all, nil
}
