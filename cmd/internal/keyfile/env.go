package keyfile

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
)

// envEntry returns the line for an entry in a .env file. A POSIX shell that sources the file (".
// ./app.env") gets the exact value, and so does [Codec.Decode]. Docker's --env-file takes the rest
// of the line verbatim, so it reads only the unquoted values correctly.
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

// misreadEnv returns the common reader of .env files that gets a value wrong as [Codec.envEntry]
// quotes it, or "". No quoting of these values suits all readers, so the shell's wins.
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
