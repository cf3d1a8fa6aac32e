package keyfile

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// Entry is a key with its value, its form, and its TTL or 0.
type Entry struct {
	Key   string
	Value []byte
	TTL   time.Duration
	// In a decoded entry, the form is that of a write: what the file does not specify is zero.
	form.Form

	Line  int32 // where a decoded entry is in its file
	Layer int   // of an entry to encode; a higher one overrides a lower one
	// FirstLayer is the layer to which the rank of an entry to encode refers.
	FirstLayer int
	Stored     string // the whole key of an entry to encode, for messages; Key if empty
}

func (e Entry) storedKey() string { return cmp.Or(e.Stored, e.Key) }

// describe returns the key for a message.
func (e Entry) describe() string { return fanout.SubjectForm(e.storedKey()) }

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

// Codec reads and writes files in one format. The fields after Typed only affect writing.
type Codec struct {
	Format Format
	// Typed reads keys without a form as 0.20's import --typed stored them. It decodes a file that has
	// no types so that such a reader gets its values and names back.
	Typed bool
	// Strings writes every value as a string, unless Typed is set.
	Strings bool
	// Exact writes a wrapper wherever importing a plain entry would store other bytes or keys.
	Exact bool
	// KeepCase does not convert the names in a .env file to upper case.
	KeepCase bool
	// ShellQuoting omits the notice for a value in a .env file that only a shell reads correctly.
	ShellQuoting bool
	// Notice, if set, is called for each key that is written in a way that may surprise; see [Once].
	Notice func(message string)
}

// Once returns a [Codec.Notice] that prints each message only the first time.
func Once(printf func(format string, args ...any)) func(string) {
	var printed sync.Map
	return func(message string) {
		if _, repeated := printed.LoadOrStore(message, nil); !repeated {
			printf("%s", message)
		}
	}
}

func (c Codec) notify(format string, args ...any) {
	if c.Notice != nil {
		c.Notice(fmt.Sprintf(format, args...))
	}
}

// Rule returns the rule by which c reads keys without a form.
func (c Codec) Rule() typed.Rule {
	switch {
	case c.Typed:
		return typed.Typed
	case c.Strings:
		return typed.Strings
	}
	return typed.Plain
}

// Encode returns a file that contains the entries, whose keys must differ. Those with a rank come
// first, and the others follow in their order. If two keys of one layer have the same name in the
// file, the error is a [*SameNameError].
func (c Codec) Encode(entries []Entry) ([]byte, error) {
	entries = InFileOrder(entries)
	if c.Format == Env || c.Format == Properties {
		return c.encodeLines(entries)
	}
	root, err := c.nested(entries)
	if err != nil {
		return nil, err
	}
	return c.encodeDocument(bufferFor(entries), root)
}

func (c Codec) encodeDocument(buffer []byte, root document.Node) ([]byte, error) {
	switch {
	case c.Format == JSON, c.Format == YAML && len(root.Children) == 0: // an empty YAML file would be null
		return append(appendIndented(buffer, root, "\n"), '\n'), nil
	case c.Format == YAML:
		return appendYAML(buffer, root, ""), nil
	case c.Format == TOML:
		return encodeTOML(root)
	}
	_, err := ParseFormat(string(c.Format))
	return nil, err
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
