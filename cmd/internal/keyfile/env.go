package keyfile

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
)

// envEntry returns the line of an entry in a .env file. A POSIX shell reads exactly the value (". ./app.env"),
// and so does [Codec.Decode]. Docker's --env-file takes the rest of a line as it is, so it reads exactly those
// values that have no quotes here.
func envEntry(name string, e Entry) ([]byte, error) {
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
	return []byte(about(name, e) + name + "=" + value + "\n"), nil
}

var (
	plainEnv   = regexp.MustCompile(`^[A-Za-z0-9_./:@%+,=-]*$`)
	envEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, `$`, `\$`, "`", "\\`")
)

// misreadEnv returns the common reader of .env files that gets a value wrong as [envEntry] quotes it, or "". No quoting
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

// about returns a comment that tells the key and time to live of the entry that follows, if its name alone
// does not. [aboutNext] is the inverse.
func about(name string, e Entry) string {
	form := fanout.EscapeBlanks(fanout.SubjectForm(e.Key))
	switch {
	case e.TTL != 0:
		return fmt.Sprintf("# key: %s ttl: %s\n", form, e.TTL)
	case name != e.Key:
		return fmt.Sprintf("# key: %s\n", form)
	}
	return ""
}

// aboutNext returns what a comment tells about the entry that follows. The key is empty if it tells nothing.
func aboutNext(comment string) (key string, ttl time.Duration) {
	fields := strings.Fields(comment)
	if len(fields) != 3 && len(fields) != 5 || fields[0] != "#" || fields[1] != "key:" {
		return "", 0
	}
	key, err := fanout.ParseSubjectForm(fields[2])
	if err != nil {
		return "", 0
	}
	if len(fields) == 5 {
		var ok bool
		if ttl, ok = parseTTL(fields[4]); !ok || fields[3] != "ttl:" {
			return "", 0
		}
	}
	return key, ttl
}
