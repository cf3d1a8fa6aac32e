package keyfile

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

// envEntry returns the line for an entry in a .env file. A POSIX shell that sources the file (".
// ./app.env") gets the exact value, and so does [Codec.Decode]. Docker's --env-file takes the rest
// of the line verbatim, so it reads only the unquoted values correctly.
func (c Codec) envEntry(name string, e Entry) ([]byte, error) {
	if !utf8.Valid(e.Value) || bytes.IndexByte(e.Value, 0) >= 0 {
		return nil, notText(e, "a .env file")
	}
	value, portable := quoteEnv(string(e.Value))
	if !portable && !c.ShellQuoting {
		c.notify("the value of %s is quoted for shells and systemd, and Node.js or python-dotenv would misread it; "+
			"for those, use a .json file or watchcast run, and otherwise pass --shell-quoting", e.describe())
	}
	return []byte(c.keyComment(e, name != e.Key) + name + "=" + value + "\n"), nil
}

var (
	plainEnv = regexp.MustCompile(`^[A-Za-z0-9_./:@%+,=-]*$`)
	// dotenvReference is expanded by python-dotenv, even in single quotes.
	dotenvReference = regexp.MustCompile(`\$\{[^}:]*(:-[^}]*)?\}`)
	// needsEscapes matches what some reader interprets in double quotes. All of them keep any other
	// dollar sign or backslash.
	needsEscapes = regexp.MustCompile("[\"`]|" + `\$[^ %&'),./:;<>\]|}]|\\([$\\'abfnrtv\n]|$)`)
	envEscapes   = strings.NewReplacer(`\`, `\\`, `"`, `\"`, `$`, `\$`, "`", "\\`")
)

// quoteEnv returns a value as a shell reads it, and reports whether the common readers of .env
// files agree. If they do not, no other quoting suits all of them.
func quoteEnv(value string) (quoted string, portable bool) {
	if plainEnv.MatchString(value) {
		return value, true
	}
	portable = !strings.Contains(value, "\r") && !dotenvReference.MatchString(value)
	switch {
	case !strings.Contains(value, "'"):
		return "'" + value + "'", portable && !strings.Contains(value, `\\`) && !strings.HasSuffix(value, `\`)
	case needsEscapes.MatchString(value):
		return `"` + envEscapes.Replace(value) + `"`, false // Node.js keeps the backslashes
	}
	return `"` + value + `"`, portable
}

func notText(e Entry, where string) error {
	return fmt.Errorf("the value of %s is not text, so %s cannot carry it; use .json or .yaml", e.describe(), where)
}
