package keyfile

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Variable is an entry with its name in an environment or a flat file. Its Value is the text to
// pass on.
type Variable struct {
	Name string
	Entry
}

// Variables returns the entries as environment variables, or as properties if that is the format. If
// two have the same name, the later layer wins, unless it has a blank. Within a layer, the error is
// a [*SameNameError].
func (c Codec) Variables(entries []Entry) ([]Variable, error) {
	all, top := make([]Variable, len(entries)), make(map[string]int, len(entries))
	for i, e := range entries {
		name, err := c.flatName(e)
		if err != nil {
			return nil, err
		}
		e.Value = c.Rule().Text(e.Value, e.Type)
		all[i] = Variable{name, e}
		if other, taken := top[name]; !taken || e.overrides(entries[other]) {
			top[name] = i
		}
	}
	winners := all[:0]
	for i, v := range all {
		if winner := top[v.Name]; winner == i {
			winners = append(winners, v)
		} else if entries[winner].Layer == v.Layer {
			return nil, &SameNameError{v.Name, [2]string{entries[winner].storedKey(), v.storedKey()}}
		}
	}
	return winners, nil
}

func (e Entry) overrides(other Entry) bool {
	if e.IsBlank() != other.IsBlank() {
		return other.IsBlank()
	}
	return e.Layer > other.Layer
}

// renamedPath is the variable of a key such as app.path, which is rarely meant as the search path.
const renamedPath = "PATH_"

func (c Codec) flatName(e Entry) (string, error) {
	if c.Format == Properties {
		return c.propertyName(e), nil
	}
	switch name := c.envName(e.Key, e.Spelling); {
	case name == "":
		return "", fmt.Errorf("the key %s contains no ASCII letter or digit to form a variable name; rename it", e.describe())
	case name == "PATH" && e.Key != name:
		c.notify("the variable of %s is %s, so that it does not replace PATH; to set PATH, spell the key that way", e.describe(), renamedPath)
		return renamedPath, nil
	default:
		return name, nil
	}
}

// EnvName returns the usual environment variable for a key, such as DB_HOST for db.host, or "" if it
// has none.
func EnvName(key string, s form.Spelling) string { return Codec{}.envName(key, s) }

// envName converts letters to upper case, unless KeepCase is set or they already name a variable.
// Characters other than ASCII letters and digits become underscores, and a leading digit gets one.
// A key without a letter or digit has no name, because shells use the variable _ themselves.
func (c Codec) envName(key string, s form.Spelling) string {
	key = c.Rule().FlatName(key, s)
	keepFrom := len(key)
	if c.KeepCase {
		keepFrom = 0
	} else if s.IsVariable() {
		keepFrom = strings.LastIndexByte(key, '.') + 1
	}
	name := make([]byte, 0, len(key))
	for i, r := range key {
		switch {
		case 'a' <= r && r <= 'z' && i < keepFrom:
			r += 'A' - 'a'
		case 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z', '0' <= r && r <= '9':
		default:
			r = '_'
		}
		name = append(name, byte(r))
	}
	switch {
	case strings.Trim(string(name), "_") == "":
		return ""
	case name[0] <= '9':
		return "_" + string(name)
	}
	return string(name)
}

var shellName = regexp.MustCompile(`^[A-Za-z_]\w*$`)

// envSpelling returns the spelling for a name in a .env file. Only one that would otherwise lose
// its case needs any.
func envSpelling(name string) form.Spelling {
	if name != strings.ToUpper(name) && shellName.MatchString(name) {
		return form.Variable
	}
	return 0
}

// encodeLines encodes the formats that have one assignment per key, and no types.
func (c Codec) encodeLines(entries []Entry) (data []byte, err error) {
	variables, err := c.Variables(entries)
	if err != nil {
		return nil, err
	}
	line := c.envEntry
	if c.Format == Properties {
		line = c.propertiesEntry
	}
	for _, v := range variables {
		text, err := line(v.Name, v.Entry)
		if err != nil {
			return nil, err
		}
		data = append(data, text...)
	}
	return data, nil
}
