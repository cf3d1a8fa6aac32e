package keyfile

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// decodeEnv reads a .env file. Where shells and libraries for such files differ, it takes the libraries'
// side: a value without quotes is the rest of its line, up to a comment after a blank, and \n and \r in
// double quotes are line ends. References such as $NAME and ${NAME}, and commands such as $(date) and `date`, are
// errors, except in single quotes, because an import does not fill them in.
func decodeEnv(data []byte, f *found) error {
	comment := ""
	for line, rest := 1, string(data); rest != ""; {
		first, after, _ := strings.Cut(rest, "\n")
		if trimmed := strings.TrimSpace(first); trimmed == "" || trimmed[0] == '#' {
			comment = trimmed
		} else {
			e, left, err := envLine(first, rest)
			if err != nil {
				return at(line, "%v", err)
			}
			if key, ttl := aboutNext(comment); key != "" {
				if name, err := EnvName(key); err == nil && name == e.Key {
					e.Key, e.TTL = key, ttl
				}
			}
			if err := f.add(line, e); err != nil {
				return err
			}
			comment, after = "", left
		}
		line += strings.Count(rest[:len(rest)-len(after)], "\n")
		rest = after
	}
	return nil
}

// envLine reads the assignment at the start of text, whose first line is first. A value in quotes may have
// several lines.
func envLine(first, text string) (e Entry, rest string, err error) {
	name, _, ok := strings.Cut(first, "=")
	if !ok {
		return e, "", fmt.Errorf("there is no = in %.40q; write NAME=value", first)
	}
	e.Key = strings.TrimSpace(export.ReplaceAllString(name, ""))
	if e.Key == "" || strings.ContainsAny(e.Key, " \t\"'`") {
		return e, "", fmt.Errorf("%.40q is not a name; write NAME=value", e.Key)
	}
	value, rest, err := envValue(text[len(name)+1:])
	if err != nil {
		return e, "", fmt.Errorf("%s: %w", e.Key, err)
	}
	e.Value = []byte(value)
	return e, rest, nil
}

var (
	export     = regexp.MustCompile(`^\s*export\s+`)
	envComment = regexp.MustCompile(`(^|[ \t])[ \t]*#.*`)
	reference  = regexp.MustCompile(`\$(\{[A-Za-z_][^}\n]*\}?|\([^)\n]*\)?|[A-Za-z_]\w*)` + "|`[^`\n]*`?")
)

func envValue(s string) (value, rest string, err error) {
	quoted := strings.TrimLeft(s, " \t")
	if quoted != "" && strings.ContainsRune("'\"", rune(quoted[0])) {
		return quotedValue(quoted)
	}
	value, rest, _ = strings.Cut(s, "\n")
	if !strings.HasPrefix(value, "#") { // NAME=#1 is a value
		value = envComment.ReplaceAllString(value, "")
	}
	return strings.Trim(value, " \t\r"), rest, noReference(value)
}

func noReference(text string) error {
	if name := reference.FindString(text); name != "" {
		return fmt.Errorf("the value refers to %s, which an import does not fill in; write it out, or put the value in single quotes", name)
	}
	return nil
}

// quotedValue reads a value that begins with a quote. As in a shell, parts in different quotes may follow
// each other, which is how single quotes are written there.
func quotedValue(s string) (value, rest string, err error) {
	var b strings.Builder
	for s != "" {
		switch s[0] {
		case '\'':
			text, after, closed := strings.Cut(s[1:], "'")
			if !closed {
				return "", "", errors.New("the closing ' is missing")
			}
			b.WriteString(text)
			s = after
			continue
		case '"':
			end := closing(s)
			if end < 0 {
				return "", "", errors.New(`the closing " is missing`)
			}
			inside := s[1:end]
			if err := noReference(envEscape.ReplaceAllString(inside, " ")); err != nil {
				return "", "", err
			}
			b.WriteString(envEscape.ReplaceAllStringFunc(inside, unescapeEnv))
			s = s[end+1:]
			continue
		case '\\':
			if len(s) > 1 && s[1] != '\n' {
				b.WriteByte(s[1])
				s = s[2:]
				continue
			}
		}
		break
	}
	line, rest, _ := strings.Cut(s, "\n")
	if strings.TrimSpace(envComment.ReplaceAllString(line, "")) != "" {
		return "", "", fmt.Errorf("%.40q follows the closing quote; put the whole value in quotes", line)
	}
	return b.String(), rest, nil
}

// closing returns the index of the quote that closes the one at the start of s, or -1.
func closing(s string) int {
	for i := 1; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case '"':
			return i
		}
	}
	return -1
}

var envEscape = regexp.MustCompile(`(?s)\\.`)

func unescapeEnv(escape string) string {
	switch escape[1] {
	case '$', '`', '"', '\\':
		return escape[1:]
	case 'n':
		return "\n"
	case 'r':
		return "\r"
	case '\n':
		return "" // the line goes on
	}
	return escape
}
