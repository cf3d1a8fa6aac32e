package document

import (
	"bytes"
	"fmt"
)

// A parsed value takes about 100 times the memory of its shortest spelling, so a limit on the file
// size is not enough. The values are counted first, in a pass that builds nothing.
const (
	// MaxValues is the maximum number of values in a file.
	MaxValues = 5_000_000
	// maxListed is the maximum number of values inside lists. A list is stored as one value, so
	// more cannot be useful.
	maxListed = 1_000_000
	// maxDepth is the maximum number of maps and lists around a value. The libraries have the same.
	maxDepth = 10_000
	// MaxExpandedBytes limits the keys and values of a file, in which each key repeats the names of
	// its maps.
	MaxExpandedBytes = 512 << 20
)

// ErrTooManyKeys is returned for a file that exceeds MaxValues or MaxExpandedBytes once it is
// flattened.
var ErrTooManyKeys = fmt.Errorf("the file expands to more than %d keys or %d MiB; split it", MaxValues, MaxExpandedBytes>>20)

// budget counts the values of a file.
type budget struct{ values, listed int }

// spend counts a value that is inside depth maps and lists.
func (b *budget) spend(depth int, inList bool) error {
	b.values++
	if inList {
		b.listed++
	}
	switch {
	case depth > maxDepth:
		return fmt.Errorf("the values are nested more than %d levels deep; flatten them", maxDepth)
	case b.listed > maxListed:
		return fmt.Errorf("the lists contain more than %d values, but a list is stored as a single value; use a map, or split the file", maxListed)
	case b.values > MaxValues:
		return fmt.Errorf("the file contains more than %d values; split it", MaxValues)
	}
	return nil
}

// keyCounter adds up the least that the keys of a file can take, each written in full.
type keyCounter struct {
	path  []int // length of the key of each open member, the outermost first
	total int
}

// add counts a member that is inside depth other members, and in no list. name is as it is written.
func (c *keyCounter) add(depth int, name []byte) error {
	const longestEscape = len(`\U00000000`)
	if depth < 0 || depth > len(c.path) {
		return nil
	}
	isFirst := depth == len(c.path)
	c.path, name = c.path[:depth], bytes.Trim(name, " \t\"'")
	if bytes.HasPrefix(name, []byte("$")) { // $value and $ttl are parts of one value
		return nil
	}
	length := max(0, len(name)-longestEscape*bytes.Count(name, []byte(`\`)))
	if depth > 0 {
		length += c.path[depth-1] + len(".")
		if isFirst { // the parent is no key after all
			c.total -= c.path[depth-1]
		}
	}
	c.path, c.total = append(c.path, length), c.total+length
	if c.total > MaxExpandedBytes {
		return ErrTooManyKeys
	}
	return nil
}

// errorAt attributes err to the line that contains an offset.
func errorAt(data []byte, offset int, err error) error {
	return Errorf(lineAt(data, offset), "%w", err)
}

func lineAt(data []byte, offset int) int {
	return 1 + bytes.Count(data[:min(offset, len(data))], []byte("\n"))
}

// countJSON enforces the limits for JSON with comments. It leaves syntax errors to the parser.
func countJSON(data []byte) error {
	var (
		b     budget
		keys  keyCounter
		last  byte   // of the previous token
		name  []byte // the last string, with its opening quote
		depth int
		list  int // depth of the outermost open list, or 0
		// Consul and etcd export their keys as a list of records, whose fields do not count as
		// listed.
		records int
	)
	for i := 0; i < len(data); i++ {
		c := data[i]
		if c <= ' ' {
			continue
		}
		if c == '/' {
			length, _ := commentLength(data[i:])
			i += max(length-1, 0)
			continue
		}
		if startsItem(last, c) {
			if err := b.spend(depth, list > 0 || depth == records); err != nil {
				return errorAt(data, i, err)
			}
		}
		switch last = c; c {
		case '"':
			start := i
			i = closingQuote(data, i)
			name = data[start:i]
		case ':':
			if list == 0 && records == 0 {
				if err := keys.add(depth-1, name); err != nil {
					return errorAt(data, i, err)
				}
			}
			name = name[:min(len(name), len(`"kvs"`))] // so that stray colons do not count it again
		case '{':
			depth++
		case '[':
			depth++
			if depth == 1 || depth == 2 && records == 0 && string(name) == `"kvs` {
				records = depth
			} else if list == 0 {
				list = depth
			}
		case '}', ']':
			switch depth {
			case list:
				list = 0
			case records:
				records = 0
			}
			depth--
		}
	}
	return nil
}

// startsItem reports whether a token inside brackets or braces starts an item or a member. last
// and next are the first bytes of the previous token and of this one.
func startsItem(last, next byte) bool {
	return (last == '[' || last == '{' || last == ',') && next != ']' && next != '}'
}

// CountEnv enforces the limit on values for a .env file, in which a quoted value may span lines.
func CountEnv(data []byte) error {
	return countAssignments(data, "#", func(i int) int {
		for i < len(data) && data[i] != '=' && !isNewline(data[i]) {
			i++
		}
		if i < len(data) && data[i] == '=' {
			i = len(data) - len(bytes.TrimLeft(data[i+1:], " \t"))
		}
		for ; i < len(data); i++ {
			if data[i] == '"' || data[i] == '\'' {
				i = closingQuote(data, i)
			} else if data[i] == '\\' && i+1 < len(data) && !isNewline(data[i+1]) {
				i++
			} else {
				break
			}
		}
		return lineEnd(data, i)
	})
}

// CountProperties enforces the limit on values for a .properties file, in which a backslash
// continues a line.
func CountProperties(data []byte) error {
	return countAssignments(data, "#!", func(i int) int {
		for ; i < len(data) && !isNewline(data[i]); i++ {
			if data[i] == '\\' {
				if i++; bytes.HasPrefix(data[i:], []byte("\r\n")) {
					i++
				}
			}
		}
		return i
	})
}

// countAssignments counts the lines that are neither blank nor comments. end returns where the
// assignment that starts at an offset ends.
func countAssignments(data []byte, commentMarks string, end func(start int) int) error {
	var b budget
	for i := 0; i < len(data); i++ {
		switch {
		case data[i] <= ' ':
		case bytes.ContainsAny(data[i:i+1], commentMarks):
			i = lineEnd(data, i)
		default:
			if err := b.spend(1, false); err != nil {
				return errorAt(data, i, err)
			}
			i = end(i)
		}
	}
	return nil
}

func isNewline(c byte) bool { return c == '\n' || c == '\r' }

// lineEnd returns the offset of the first newline at or after i, or at least len(data).
func lineEnd(data []byte, i int) int {
	for i < len(data) && !isNewline(data[i]) {
		i++
	}
	return i
}
