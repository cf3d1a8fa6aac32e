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
	case !c.ShellQuoting && !isPortable(value):
		return nil, fmt.Errorf("no quoting of the value of %s suits all readers of .env files; pass --shell-quoting if a shell, systemd or watchcast import reads it, "+
			"or else use a .json file, or start the program with watchcast run", fanout.SubjectForm(e.Key))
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

// isPortable reports whether the common readers of .env files also get a value right as
// [Codec.envEntry] quotes it. No quoting of the other values suits all of them.
func isPortable(value string) bool {
	doubleQuoted := strings.Contains(value, "'")
	nodeMisreads := strings.Contains(value, "\r") || doubleQuoted && strings.ContainsAny(value, "\\\"$`")
	pythonMisreads := strings.Contains(value, "${") || strings.Contains(value, `\\`) || strings.HasSuffix(value, `\`)
	return !nodeMisreads && !pythonMisreads
}

func notText(e Entry, where string) error {
	return fmt.Errorf("the value of %s is not text, so %s cannot carry it; use .json or .yaml", fanout.SubjectForm(e.Key), where)
}
