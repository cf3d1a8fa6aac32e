package keyfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/typed"
)

// envEntry returns the line for an entry in a .env file. A POSIX shell that sources the file (". ./app.env") gets the exact
// value, and so does [Codec.Decode]. Docker's --env-file takes the rest of the line verbatim, so it reads only the
// unquoted values correctly.
func (c Codec) envEntry(name string, e Entry) ([]byte, error) {
	if !utf8.Valid(e.Value) || bytes.IndexByte(e.Value, 0) >= 0 {
		return nil, notText(e, "a .env file")
	}
	value := string(e.Value)
	switch {
	case plainEnv.MatchString(value):
	case !strings.Contains(value, "'"):
		value = "'" + value + "'"
	default:
		value = `"` + envEscapes.Replace(value) + `"`
	}
	return []byte(c.keyComment(e, name != e.Key) + name + "=" + value + "\n"), nil
}

var (
	plainEnv   = regexp.MustCompile(`^[A-Za-z0-9_./:@%+,=-]*$`)
	envEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, `$`, `\$`, "`", "\\`")
)

// misreadEnv returns the common reader of .env files that gets a value wrong as [Codec.envEntry] quotes it, or "". No quoting
// of these values suits all readers, so the shell's wins.
func misreadEnv(value []byte) string {
	doubleQuoted := bytes.ContainsRune(value, '\'')
	switch {
	case bytes.ContainsRune(value, '\r'), doubleQuoted && bytes.ContainsAny(value, "\\\"$`"):
		return "node --env-file"
	case bytes.Contains(value, []byte("${")), bytes.Contains(value, []byte(`\\`)), bytes.HasSuffix(value, []byte(`\`)):
		return "python-dotenv"
	}
	return ""
}

func misreadWarning(e Entry) string {
	return fmt.Sprintf("the value of %s is quoted for a shell, and %s would misread it; for that reader use watchcast run, or a .json file", fanout.SubjectForm(e.Key), misreadEnv(e.Value))
}

func notText(e Entry, where string) error {
	return fmt.Errorf("the value of %s is not text, so %s cannot carry it; use .json or .yaml", fanout.SubjectForm(e.Key), where)
}

// keyComment returns the comment line that records the key and TTL of the next entry, or "" if the entry has no TTL and
// is not renamed. A typed key with an escape is written as the list of its names, which is easier to read than %252E.
func (c Codec) keyComment(e Entry, renamed bool) string {
	if !renamed && e.TTL == 0 {
		return ""
	}
	comment := "# key: " + fanout.EscapeBlanks(fanout.SubjectForm(e.Key))
	if names := typed.Names(e.Key); c.Typed && typed.FlatName(e.Key) != e.Key && typed.Key(names) == e.Key && utf8.ValidString(e.Key) {
		for i, name := range names {
			names[i] = strings.ReplaceAll(quote(name), " ", `\u0020`)
		}
		comment = "# path: [" + strings.Join(names, ",") + "]"
	}
	if e.TTL != 0 {
		comment += " ttl: " + e.TTL.String()
	}
	return comment + "\n"
}

// parseKeyComment is the inverse of [Codec.keyComment]. The key is empty for any other comment.
func parseKeyComment(comment string) (key string, ttl time.Duration) {
	fields := strings.Fields(comment)
	if len(fields) != 3 && len(fields) != 5 || fields[0] != "#" {
		return "", 0
	}
	if len(fields) == 5 {
		var ok bool
		if ttl, ok = parseTTL(fields[4]); !ok || fields[3] != "ttl:" {
			return "", 0
		}
	}
	var names []string
	if fields[1] == "path:" && json.Unmarshal([]byte(fields[2]), &names) == nil {
		return typed.Key(names), ttl
	}
	if key, err := fanout.ParseSubjectForm(fields[2]); fields[1] == "key:" && err == nil {
		return key, ttl
	}
	return "", 0
}
