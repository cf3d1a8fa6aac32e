package keyfile

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/textfile"
	"github.com/watchcast/watchcast/internal/typed"
)

// File is a decoded file.
type File struct {
	Entries []Entry
	// Warnings report where the file is ambiguous and may have been read differently than intended.
	Warnings []string
	// Lost describes the types and names that would need [Codec.Typed] to survive a round trip. It
	// is empty if there are none.
	Lost string
	// Altered is set if a warning is about something that survives only if the file is stored as a
	// single value.
	Altered bool
	// Foreign is set for an export of Consul or etcd, whose keys are complete.
	Foreign bool
}

// Decode returns the entries of a file in their order. The error is one line, with a line number
// where that helps.
func (c Codec) Decode(data []byte) (File, error) {
	d := &decoder{Codec: c, seen: make(map[string]place)}
	text, err := d.text(data)
	if err != nil {
		return File{}, err
	}
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("```")) {
		return File{}, errors.New("the file starts with a Markdown code fence; remove the lines with ```")
	}
	switch c.Format {
	case JSON:
		err = d.json(text)
	case YAML:
		err = d.yaml(text)
	case TOML:
		err = d.toml(text)
	case Env:
		err = d.env(text)
	case Properties:
		err = d.addProperties(text)
	default:
		_, err = ParseFormat(string(c.Format))
	}
	if err != nil {
		return File{}, err
	}
	// A single nested document cannot contain a clash.
	if d.Typed && (c.Format == Env || c.Format == Properties || d.document > 1 || d.Foreign) {
		d.checkClashes()
	}
	if lost := slices.DeleteFunc([]string{d.lostType, d.lostName}, func(s string) bool { return s == "" }); len(lost) > 0 {
		d.Lost = strings.Join(lost, ", and ")
	}
	return d.File, nil
}

// decoder collects the entries of a file.
type decoder struct {
	Codec
	File
	seen               map[string]place
	size               int    // bytes in keys and values
	document           int32  // number of the current document
	profile            string // a key that restricts its document to a Spring profile
	warned             []string
	lostType, lostName string // the first example of each
}

// place is where a key was first set.
type place struct{ document, line, entry int32 }

// text converts a file to UTF-8. Java wrote .properties files in Latin-1 until version 9.
func (d *decoder) text(data []byte) ([]byte, error) {
	text, err := textfile.Decode(data)
	if err == nil {
		return text, nil
	}
	end := bytes.IndexFunc(data, func(r rune) bool { return r == utf8.RuneError || r == 0 })
	line := 1 + bytes.Count(data[:max(end, 0)], []byte("\n"))
	partlyUTF8 := bytes.ContainsFunc(data, func(r rune) bool { return r >= utf8.RuneSelf && r != utf8.RuneError })
	if d.Format == Properties && !partlyUTF8 && bytes.IndexByte(data, 0) < 0 {
		if text, _ := charmap.Windows1252.NewDecoder().Bytes(data); !bytes.ContainsRune(text, utf8.RuneError) {
			d.warn(int32(line), "the file is not UTF-8, so it is read as Latin-1")
			return text, nil
		}
	}
	return nil, document.Errorf(line, "%w", err)
}

func (d *decoder) json(data []byte) error {
	root, err := document.ParseJSON(data)
	if err != nil {
		return err
	}
	d.Foreign = isConsulExport(root) || isEtcdExport(root)
	if d.Foreign {
		return d.addForeignExport(root)
	}
	if root.Kind == document.List {
		return errors.New("the file is a list, whose items have no names to use as keys")
	}
	if root.Kind != document.Map {
		return errors.New(`the file is not a JSON object; write {"name": "value"}`)
	}
	return d.addMembers("", root)
}

func (d *decoder) yaml(data []byte) error {
	documents, err := document.ParseYAML(data)
	if err != nil {
		return err
	}
	for _, root := range documents {
		if root.Kind == document.List {
			return document.Errorf(root.Line, "the document is a list, whose items have no names to use as keys")
		}
		if root.Kind != document.Map {
			return document.Errorf(root.Line, "the document is not a map; write name: value, with a space after the colon")
		}
		d.checkTemplates(root)
		if err := d.addMembers("", root); err != nil {
			return err
		}
		d.document++
	}
	return nil
}

var (
	// quotedTemplate matches a Go or Jinja template action with a character that double quotes
	// would escape.
	quotedTemplate = regexp.MustCompile(`\{[{%].*["\\].*[%}]\}`)
	rubySymbol     = regexp.MustCompile(`^:[A-Za-z_]\w*$`)
)

// checkTemplates warns about YAML text whose reader depends on how it is quoted, because the keys
// do not record that.
func (d *decoder) checkTemplates(n document.Node) {
	for _, text := range []string{n.Name, n.Text} {
		switch {
		case strings.Contains(text, "<%") && n.Kind != document.Binary, n.Plain && quotedTemplate.MatchString(text):
			d.warn(n.Line, "template code such as <%%= … %%> or {{ … }} is written back in quotes, which can break it")
			d.Altered = true
		case rubySymbol.MatchString(text) && (n.Plain || text == n.Name):
			d.warn(n.Line, "Ruby symbols such as :name are written back in quotes, which makes them strings")
			d.Altered = true
		}
	}
	for _, child := range n.Children {
		d.checkTemplates(child)
	}
}

func (d *decoder) toml(data []byte) error {
	root, err := document.ParseTOML(data)
	if err != nil {
		return err
	}
	return d.addMembers("", root)
}

// add adds an entry that starts on the given line.
func (d *decoder) add(line int32, e Entry) error {
	if isProfileKey(e.Key) {
		d.profile = e.Key
	}
	first, twice := d.seen[e.Key]
	d.size += len(e.Key) + len(e.Value)
	switch {
	case e.Key == "":
		return emptyName(line)
	case len(e.Key) > fanout.MaxKeyBytes:
		return document.Errorf(line, "the key %.40q… is %d bytes long; the limit is %d", e.Key, len(e.Key), fanout.MaxKeyBytes)
	case d.size > 2*MaxBytes || len(d.Entries) == document.MaxValues:
		return document.Errorf(line, "the file expands to more than %d keys or %d MiB; split it", document.MaxValues, 2*MaxBytes>>20)
	case d.profile != "" && len(d.Entries) > 0 && d.seen[d.Entries[0].Key].document != d.document:
		return document.Errorf(line, "the file has one document per Spring profile (%s), and merging them would apply every profile", typed.FlatName(d.profile))
	case twice && d.isHarmlessRepeat(d.Entries[first.entry], e):
		return nil
	case twice && first.document != d.document:
		return document.Errorf(line, "%s is also set in line %d, in another document", fanout.SubjectForm(e.Key), first.line)
	case twice && line == 0:
		return fmt.Errorf("%s is set twice; remove one of them", fanout.SubjectForm(e.Key))
	case twice:
		return alreadySet(line, e.Key, first.line)
	}
	d.seen[e.Key] = place{d.document, line, int32(len(d.Entries))}
	d.Entries = append(d.Entries, e)
	return nil
}

// isHarmlessRepeat reports whether e only repeats the first entry of its key, in a format whose
// other readers allow that.
func (d *decoder) isHarmlessRepeat(first, e Entry) bool {
	return (d.Format == Env || d.Format == Properties) && e.TTL == first.TTL && bytes.Equal(e.Value, first.Value)
}

// addText adds an entry from a format without types.
func (d *decoder) addText(line int32, e Entry) error {
	if !bytes.Equal(d.Text(e.Value), e.Value) { // quotes, and the word null, are content
		e.Value = []byte(quote(string(e.Value)))
	}
	return d.add(line, e)
}

// isProfileKey reports whether Spring applies the document with this key only under a condition.
func isProfileKey(key string) bool {
	if !strings.HasPrefix(key, "spring") {
		return false
	}
	key = typed.FlatName(key)
	return key == "spring.profiles" || strings.HasPrefix(key, "spring.profiles[") || strings.HasPrefix(key, "spring.config.activate.")
}

// warn records only the first warning of each kind.
func (d *decoder) warn(line int32, format string, args ...any) {
	if !slices.Contains(d.warned, format) {
		d.warned = append(d.warned, format)
		d.Warnings = append(d.Warnings, document.Errorf(line, format, args...).Error())
	}
}

func alreadySet(line int32, key string, first int32) error {
	return document.Errorf(line, "%s is already set in line %d; remove one of them", fanout.SubjectForm(key), first)
}

func emptyName(line int32) error {
	return document.Errorf(line, "a name is empty; give each value a name")
}
