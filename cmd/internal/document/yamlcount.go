package document

import (
	"bytes"
	"strings"
)

// countYAML enforces the budget before parsing, because the YAML library builds its whole tree in
// one call. It estimates the values from the indicators outside of quotes, comments and block
// scalars.
func countYAML(data []byte) error {
	if len(data) <= maxListed {
		return nil
	}
	c := yamlCounter{list: -1, block: -1}
	for line := range bytes.Lines(data) {
		c.line++
		for part := range bytes.SplitSeq(line, []byte("\r")) {
			if err := c.count(bytes.TrimRight(part, " \t\n")); err != nil {
				return err
			}
		}
	}
	return nil
}

type yamlCounter struct {
	budget
	line     int32
	list     int // indentation of the outermost open block list, or -1
	block    int // lines indented more than this belong to a block scalar, or -1
	brackets int
	braces   int
}

func (c *yamlCounter) count(line []byte) error {
	indent := len(line) - len(bytes.TrimLeft(line, " "))
	if indent == len(line) || c.block >= 0 && indent > c.block {
		return nil
	}
	c.block = -1
	if line[indent] != '#' && indent <= c.list {
		c.list = -1
	}
	parent, last := indent, byte('-') // the column of the current key or dash; the last byte other than a space
	for i := indent; i < len(line); i++ {
		b, startsValue := line[i], strings.IndexByte("-:,[{?", last) >= 0
		afterSpace, beforeSpace := i == 0 || line[i-1] == ' ', i+1 == len(line) || line[i+1] == ' ' || line[i+1] == '\t'
		flow, counts := c.brackets+c.braces > 0, false
		switch {
		case b == ' ':
			continue
		case b == '#' && afterSpace:
			return nil
		case (b == '"' || b == '\'') && startsValue:
			i = closingQuote(line, i)
		case (b == '|' || b == '>') && startsValue && !flow:
			c.block = parent
		case b == '-' && beforeSpace && startsValue:
			counts = true
			if c.list < 0 {
				c.list = indent
			}
		case b == ':' && beforeSpace && !flow:
			counts, parent = true, len(line)-len(bytes.TrimLeft(line, "- "))
		case b == '[' && (flow || afterSpace):
			counts, c.brackets = true, c.brackets+1
		case b == '{' && (flow || afterSpace):
			counts, c.braces = true, c.braces+1
		case b == ']':
			c.brackets = max(c.brackets-1, 0)
		case b == '}':
			c.braces = max(c.braces-1, 0)
		case b == ',':
			counts = flow
		}
		last = b
		if counts {
			if err := c.spend(c.line, c.list >= 0 || c.brackets > 0); err != nil {
				return err
			}
		}
	}
	return nil
}
