package keyfile

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/textfile"
)

// Entry is a key with its value. TTL is its time to live, or 0.
type Entry struct {
	Key   string
	Value []byte
	TTL   time.Duration
}

// Format is the format of a file.
type Format string

// Formats of files.
const (
	JSON       Format = "json"
	YAML       Format = "yaml"
	Env        Format = "env"
	Properties Format = "properties"
)

// FormatOf returns the format that the extension of a file name stands for. Names such as .env.local are
// common, too.
func FormatOf(fileName string) (Format, error) {
	if strings.HasPrefix(filepath.Base(fileName), ".env.") {
		return Env, nil
	}
	switch extension := strings.ToLower(filepath.Ext(fileName)); extension {
	case ".json", ".yaml", ".env", ".properties":
		return Format(extension[1:]), nil
	case ".yml":
		return YAML, nil
	}
	return "", fmt.Errorf("the name %q does not tell the format; end it with .json, .yaml, .yml, .env or .properties", fileName)
}

// Encode returns a file with the entries, in their order. If two keys have the same name in the file,
// the error is a [*SameNameError].
func Encode(f Format, entries []Entry) ([]byte, error) {
	nameFor := func(key string) (string, error) { return key, nil }
	if f == Env {
		nameFor = EnvName
	}
	taken, all := make(names, len(entries)), make([]string, len(entries))
	for i, e := range entries {
		name, err := nameFor(e.Key)
		if err == nil {
			err = taken.add(name, e.Key)
		}
		if err != nil {
			return nil, err
		}
		all[i] = name
	}
	var line func(name string, e Entry) ([]byte, error)
	switch f {
	case JSON:
		return encodeJSON(entries), nil
	case YAML:
		return appendYAML(nil, nested(entries), ""), nil
	case Env:
		line = envEntry
	case Properties:
		line = propertiesEntry
	default:
		return nil, unknownFormat(f)
	}
	var data []byte
	for i, e := range entries {
		text, err := line(all[i], e)
		if err != nil {
			return nil, err
		}
		data = append(data, text...)
	}
	return data, nil
}

// Decode returns the entries of a file in their order. The error is one line, which names the line of
// the file where that helps.
func Decode(f Format, data []byte) ([]Entry, error) {
	text, err := textfile.Decode(data)
	if err != nil {
		return nil, at(firstNoText(data), "%v", err)
	}
	data = text
	found := &found{lines: make(map[string]int)}
	switch f {
	case JSON:
		err = decodeJSON(data, found)
	case YAML:
		err = decodeYAML(data, found)
	case Env:
		err = decodeEnv(unixLines(data), found)
	case Properties:
		err = decodeProperties(unixLines(data), found)
	default:
		err = unknownFormat(f)
	}
	if err != nil {
		return nil, err
	}
	return found.entries, nil
}

// firstNoText returns the line of the first byte that is not UTF-8 text.
func firstNoText(data []byte) (line int) {
	end := bytes.IndexFunc(data, func(r rune) bool { return r == utf8.RuneError || r == 0 })
	return 1 + bytes.Count(data[:max(end, 0)], []byte("\n"))
}

func unknownFormat(f Format) error {
	return fmt.Errorf("there is no format %q; give json, yaml, env or properties", string(f))
}

// found collects the entries of a file.
type found struct {
	entries []Entry
	lines   map[string]int // line of each key
}

// add adds an entry. Line is where it stands in the file.
func (f *found) add(line int, e Entry) error {
	switch {
	case e.Key == "":
		return at(line, "a name is empty; give each value a name")
	case len(e.Key) > fanout.MaxKeyBytes:
		return at(line, "the key %.40q… has %d bytes; the limit is %d", e.Key, len(e.Key), fanout.MaxKeyBytes)
	}
	if first, twice := f.lines[e.Key]; twice {
		return at(line, "%s is already set in line %d; leave one of them out", fanout.SubjectForm(e.Key), first)
	}
	f.lines[e.Key] = line
	f.entries = append(f.entries, e)
	return nil
}

// at returns an error in a line of a file.
func at(line int, format string, args ...any) error {
	return fmt.Errorf("line %d: %s", line, fmt.Sprintf(format, args...))
}

// unixLines returns text with line feeds as line ends. Text with any line end of its own kind is left
// as it is, because a carriage return may belong to a value then. Encode always ends lines with a line
// feed alone.
func unixLines(text []byte) []byte {
	s := string(text)
	switch feeds, both := strings.Count(s, "\n"), strings.Count(s, "\r\n"); {
	case feeds == 0:
		return []byte(strings.ReplaceAll(s, "\r", "\n"))
	case feeds == both:
		return []byte(strings.ReplaceAll(s, "\r\n", "\n"))
	}
	return text
}
