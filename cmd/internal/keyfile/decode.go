package keyfile

import (
	"bytes"
	"errors"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/textfile"
)

// File is a decoded file.
type File struct {
	Entries []Entry
	// Ordered is set if the order of Entries is the author's, and so should be kept.
	Ordered bool
	// Foreign is set for an export of Consul or etcd, whose keys are complete. It is also set if
	// such an export is rejected.
	Foreign bool
	// Leased are the keys of an etcd export that Entries omits, because their TTL is unknown.
	Leased []string
	// Escaped are the folders of such an export that have %2E for a dot in their keys.
	Escaped []string
}

// Decode returns the entries of a file in their order. It rejects a file whose meaning is
// ambiguous. The error is one line, with a line number where that helps.
func (c Codec) Decode(data []byte) (File, error) {
	d := &decoder{typed: c.Typed, seen: make(map[string]place)}
	text, err := textfile.Decode(data)
	if err != nil {
		return File{}, document.Errorf(firstMalformedLine(data), "%w", err)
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
		return File{Foreign: d.Foreign}, err
	}
	d.Ordered = !d.Foreign
	return d.File, nil
}

// decoder collects the entries of a file.
type decoder struct {
	File
	typed    bool // see [Codec.Typed]
	seen     map[string]place
	size     int    // bytes in keys and values
	document int32  // number of the current document
	profile  string // a key that restricts its document to a Spring profile
}

// place is where a key was first set.
type place struct{ document, entry int32 }

// firstMalformedLine returns the number of the first line that is not UTF-8 text.
func firstMalformedLine(data []byte) int {
	end := bytes.IndexFunc(data, func(r rune) bool { return r == utf8.RuneError || r == 0 })
	return 1 + bytes.Count(data[:max(end, 0)], []byte("\n"))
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
	return d.addDocument(root)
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
		if err := d.addDocument(root); err != nil {
			return err
		}
		d.document++
	}
	return nil
}

func (d *decoder) toml(data []byte) error {
	root, err := document.ParseTOML(data)
	if err != nil {
		return err
	}
	return d.addDocument(root)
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
		return document.Errorf(line, "a name is empty; give each value a name")
	case len(e.Key) > fanout.MaxKeyBytes:
		return document.Errorf(line, "the key %.40q… is %d bytes long; the limit is %d", e.Key, len(e.Key), fanout.MaxKeyBytes)
	case d.size > document.MaxExpandedBytes || len(d.Entries) == document.MaxValues:
		return document.Errorf(line, "%w", document.ErrTooManyKeys)
	case d.profile != "" && len(d.Entries) > 0 && d.seen[d.Entries[0].Key].document != d.document:
		return document.Errorf(line, "the file has one document per Spring profile (%s), and merging them would apply every profile", d.profile)
	case twice && isHarmlessRepeat(d.Entries[first.entry], e):
		return nil
	case twice && first.document != d.document:
		return document.Errorf(line, "%s is also set in line %d, in another document", fanout.SubjectForm(e.Key), d.Entries[first.entry].Line)
	case twice:
		return alreadySet(line, e.Key, d.Entries[first.entry].Line)
	}
	e.Line, d.seen[e.Key] = line, place{d.document, int32(len(d.Entries))}
	d.Entries = append(d.Entries, e)
	return nil
}

// isHarmlessRepeat reports whether e only repeats the first entry of its key.
func isHarmlessRepeat(first, e Entry) bool {
	return e.TTL == first.TTL && e.Type == first.Type && bytes.Equal(e.Value, first.Value)
}

// isProfileKey reports whether Spring applies the document with this key only under a condition.
func isProfileKey(key string) bool {
	return key == "spring.profiles" || strings.HasPrefix(key, "spring.profiles[") || strings.HasPrefix(key, "spring.config.activate.")
}

func alreadySet(line int32, key string, first int32) error {
	return document.Errorf(line, "%s is already set in line %d; remove one of them", fanout.SubjectForm(key), first)
}
