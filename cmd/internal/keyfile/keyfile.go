package keyfile

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

// Entry is a key with its value, and its TTL or 0.
type Entry struct {
	Key   string
	Value []byte
	TTL   time.Duration
}

// Format is the format of a file.
type Format string

// The supported formats.
const (
	JSON       Format = "json"
	YAML       Format = "yaml"
	TOML       Format = "toml"
	Env        Format = "env"
	Properties Format = "properties"
)

const formatList = "json, yaml, toml, env or properties"

// ParseFormat returns the format with a name or extension, such as yaml or .yml.
func ParseFormat(name string) (Format, error) {
	switch f := Format(strings.ToLower(strings.TrimPrefix(name, "."))); f {
	case JSON, YAML, TOML, Env, Properties:
		return f, nil
	case "yml":
		return YAML, nil
	case "jsonc":
		return JSON, nil
	}
	return "", fmt.Errorf("the format %q is not supported; use %s", name, formatList)
}

// ErrINI is returned for INI files. Their dialects disagree on quotes, comments and repeated names.
var ErrINI = fmt.Errorf("INI files are not supported; use %s", formatList)

// FormatOf returns the format of a file from its extension. Names such as .env.local are .env
// files.
func FormatOf(fileName string) (Format, error) {
	extension := filepath.Ext(fileName)
	switch f, err := ParseFormat(extension); {
	case err == nil:
		return f, nil
	case strings.HasPrefix(filepath.Base(fileName), ".env."):
		return Env, nil
	case strings.EqualFold(extension, ".ini"):
		return "", fmt.Errorf("%s: %w", fileName, ErrINI)
	}
	return "", fmt.Errorf("cannot determine the format of %q; end the name with .json, .yaml, .yml, .toml, .env or .properties", fileName)
}

// Codec reads and writes files in one format.
type Codec struct {
	Format Format
	// Typed preserves types, and names that contain dots. Package typed defines the rule.
	Typed bool
	// KeepCase does not convert the names in a .env file to upper case.
	KeepCase bool
	// ShellQuoting allows values in a .env file that a shell reads correctly, but other parsers do not.
	ShellQuoting bool
}

// Encode returns a file that contains the entries in their order. If two keys have the same name in
// the file, the error is a [*SameNameError].
func (c Codec) Encode(entries []Entry) (data []byte, err error) {
	if c.Format == Env || c.Format == Properties {
		return c.encodeLines(entries)
	}
	root := document.Node{Kind: document.Map}
	if c.Typed {
		root, err = typedTree(entries)
	} else if err = checkDistinct(entries); err == nil {
		root.Children = nested(entries)
	}
	if err != nil {
		return nil, err
	}
	switch c.Format {
	case JSON:
		data = append(appendIndented(bufferFor(entries), root, "\n"), '\n')
	case YAML:
		if data = appendYAML(bufferFor(entries), root, ""); len(data) == 0 && c.Typed {
			data = []byte("{}\n") // an empty file would be null
		}
	case TOML:
		data, err = encodeTOML(root)
	default:
		_, err = ParseFormat(string(c.Format))
	}
	return data, err
}

// bufferFor returns an empty buffer that usually has room for a file with the entries.
func bufferFor(entries []Entry) []byte {
	const syntaxPerEntry = 16
	size := 0
	for _, e := range entries {
		size += len(e.Key) + len(e.Value) + syntaxPerEntry
	}
	return make([]byte, 0, size)
}

// borrowString returns data as a string without copying it. The string must not outlive the call
// of the [Codec] that received data.
func borrowString(data []byte) string { return unsafe.String(unsafe.SliceData(data), len(data)) }

func checkDistinct(entries []Entry) error {
	ascending := true
	for i := 1; i < len(entries) && ascending; i++ {
		ascending = entries[i-1].Key < entries[i].Key
	}
	if ascending { // as the keys of a list or a mirror are
		return nil
	}
	taken := make(names, len(entries))
	for _, e := range entries {
		if err := taken.add(e.Key, e.Key); err != nil {
			return err
		}
	}
	return nil
}

// encodeLines encodes the formats that have one assignment per key, and no types.
func (c Codec) encodeLines(entries []Entry) (data []byte, err error) {
	taken := make(names, len(entries))
	for _, e := range entries {
		name, line := c.propertyName(e.Key), c.propertiesEntry
		e.Value = c.Text(e.Value)
		if c.Format == Env {
			if name, err = c.EnvName(e.Key); err != nil {
				return nil, err
			}
			line = c.envEntry
		}
		if err := taken.add(name, e.Key); err != nil {
			return nil, err
		}
		text, err := line(name, e)
		if err != nil {
			return nil, err
		}
		data = append(data, text...)
	}
	return data, nil
}
