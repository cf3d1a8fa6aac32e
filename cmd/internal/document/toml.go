package document

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"

	"github.com/watchcast/watchcast/internal/textfile"
)

// MaxTOMLBytes is the maximum size of a TOML file. The library builds its whole tree before values
// can be counted.
const MaxTOMLBytes = 4 << 20

// ParseTOML parses TOML. Unlike the other parsers it sorts names, normalizes numbers, and records
// no lines.
func ParseTOML(data []byte) (Node, error) {
	if len(data) > MaxTOMLBytes {
		return Node{}, fmt.Errorf("a TOML file is limited to %d MiB; split it, or use JSON", MaxTOMLBytes>>20)
	}
	// TOML lets a multi-line string keep CRLF, but a value must not depend on the editor that saved
	// the file.
	data = bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n"))
	root := map[string]any{}
	err := toml.Unmarshal(data, &root)
	if err == nil {
		return tomlNode(root, new(budget), 0, false)
	}
	line, advice := 0, ""
	if e, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, _ = e.Position()
		if invisible := textfile.CheckVisible(lineOf(data, line)); invisible != nil {
			advice = "; it " + invisible.Error()
		}
	}
	message := quotedNumber.ReplaceAllString(strings.TrimPrefix(err.Error(), "toml: "), "")
	return Node{}, Errorf(line, "%s%s", strings.Join(strings.Fields(message), " "), advice)
}

// quotedNumber matches the part of a strconv error that repeats the value.
var quotedNumber = regexp.MustCompile(`strconv\.\w+: parsing "[^"]*": `)

func tomlNode(value any, b *budget, depth int, inList bool) (n Node, err error) {
	if err := b.spend(0, inList); err != nil {
		return n, err
	}
	if depth > 10_000 { // as for JSON and YAML
		return n, errors.New("the tables are nested too deeply")
	}
	switch v := value.(type) {
	case map[string]any:
		n.Kind, n.Children = Map, make([]Node, len(v))
		for i, name := range slices.Sorted(maps.Keys(v)) {
			if n.Children[i], err = tomlNode(v[name], b, depth+1, inList); err != nil {
				break
			}
			n.Children[i].Name = name
		}
	case []any:
		n.Kind, n.Children = List, make([]Node, len(v))
		for i := 0; i < len(v) && err == nil; i++ {
			n.Children[i], err = tomlNode(v[i], b, depth+1, true)
		}
	case string:
		n.Kind, n.Text = String, v
	case bool:
		n.Kind, n.Text = Bool, strconv.FormatBool(v)
	case int64:
		n.Kind, n.Text = Number, strconv.FormatInt(v, 10)
	case float64:
		n.Kind, n.Text = Number, formatFloat(v)
		if math.IsInf(v, 0) || math.IsNaN(v) {
			n.Text = strings.ToLower(strings.TrimPrefix(fmt.Sprint(v), "+"))
		}
	case time.Time:
		n.Kind, n.Text = Time, v.Format(time.RFC3339Nano)
	default: // a local date or time
		n.Kind, n.Text = Time, fmt.Sprint(v)
	}
	return n, err
}
