package document

import "bytes"

// countYAML enforces the limits. The library builds its whole tree in one call, and exports no
// scanner, so this finds the tokens by the same rules. It leaves syntax errors to the library.
// TestYAMLCountMatchesTheLibrary compares the two.
func countYAML(data []byte) error { return newYAMLCounter(data).count() }

type yamlCounter struct {
	budget
	data      []byte
	at        int    // offset of the next byte
	lineStart int    // offset of the current line
	last      byte   // first byte of the previous token, or 0 for a plain scalar
	indents   []int  // columns of the open block maps and lists, after -1 for the document
	key       int    // column of the token that a colon would make a name, or -1
	list      int    // column of the outermost open block list, or -1
	flow      []byte // the open brackets and braces
	flowLists int    // number of open brackets
	inPair    bool   // the current item of such a list is a name with a value
}

func newYAMLCounter(data []byte) *yamlCounter {
	return &yamlCounter{data: data, indents: []int{-1}, key: -1, list: -1}
}

func (c *yamlCounter) count() error {
	for c.skipSpace(); c.at < len(c.data); c.skipSpace() {
		start := c.at
		if err := c.token(); err != nil {
			return errorAt(c.data, start, err)
		}
	}
	return nil
}

// token moves past the next token, and counts the value that it announces.
func (c *yamlCounter) token() error {
	b, last, column, inFlow := c.data[c.at], c.last, c.at-c.lineStart, len(c.flow) > 0
	switch {
	case b == '#', b == '%' && column == 0:
		c.skipLine()
		return nil
	case c.atDocumentMarker():
		c.at, c.indents, c.list = c.at+3, c.indents[:1], -1
		return c.value()
	case !inFlow:
		c.closeBlocks(column)
	case startsItem(last, b):
		c.inPair = false
		if err := c.value(); err != nil {
			return err
		}
	}
	c.at, c.last = c.at+1, b
	alone := c.isBlank(c.at) || b == ':' && inFlow && endsItem(c.data[c.at])
	followsName := last != ':' && last != '?' && !startsItem(last, b) // as in {"a":1}
	switch {
	case b == '[', b == '{', b == ']', b == '}', b == ',':
		c.flowIndicator(b)
	case inFlow && (b == '?' && alone || b == ':' && (alone || followsName)):
		if c.flow[len(c.flow)-1] == '[' && !c.inPair { // [a: b] contains a map
			c.inPair = true
			return c.value()
		}
	case alone && (b == '-' || b == '?' || b == ':'):
		return c.blockIndicator(b, column)
	case b == '&', b == '*', b == '!':
		for !c.isBlank(c.at) && !isFlowIndicator(c.data[c.at]) {
			c.at++
		}
	case b == '"', b == '\'':
		c.at = closingQuote(c.data, c.at-1) + 1
	case !inFlow && (b == '|' || b == '>'):
		for c.skipLine(); c.skipToContinuation(); {
			c.skipLine()
		}
	default:
		c.last = 0
		c.skipPlain()
	}
	return nil
}

func (c *yamlCounter) value() error {
	return c.spend(len(c.indents)-1+len(c.flow), c.list >= 0 || c.flowLists > 0)
}

// closeBlocks ends the maps and lists that do not contain a token in this column.
func (c *yamlCounter) closeBlocks(column int) {
	for c.indent() > column {
		c.indents = c.indents[:len(c.indents)-1]
	}
	if column <= c.list { // a dash opens it again
		c.list = -1
	}
	if c.key < 0 {
		c.key = column
	}
}

func (c *yamlCounter) indent() int { return c.indents[len(c.indents)-1] }

// blockIndicator handles a dash, a question mark or a colon.
func (c *yamlCounter) blockIndicator(b byte, column int) error {
	start := c.key
	c.key = -1
	if start > c.indent() {
		c.indents = append(c.indents, start)
	}
	if b == '-' && c.list < 0 {
		c.list = column
	}
	if b == ':' && start == column { // counted with its question mark
		return nil
	}
	return c.value()
}

func (c *yamlCounter) flowIndicator(b byte) {
	switch {
	case b == '[':
		c.flow, c.flowLists = append(c.flow, b), c.flowLists+1
	case b == '{':
		c.flow = append(c.flow, b)
	case b != ',' && len(c.flow) > 0:
		if c.flow[len(c.flow)-1] == '[' {
			c.flowLists--
		}
		c.flow = c.flow[:len(c.flow)-1]
	}
}

func endsItem(b byte) bool { return b == ',' || b == ']' || b == '}' }

func isFlowIndicator(b byte) bool { return b == '[' || b == '{' || endsItem(b) }

// skipPlain moves past the rest of an unquoted scalar, which may have many words and lines.
func (c *yamlCounter) skipPlain() {
	for inFlow := len(c.flow) > 0; ; {
		for ; !c.isBlank(c.at); c.at++ {
			if b := c.data[c.at]; b == ':' && (c.isBlank(c.at+1) || inFlow && endsItem(c.data[c.at+1])) || inFlow && isFlowIndicator(b) {
				return
			}
		}
		if !c.skipToContinuation() || c.data[c.at] == '#' {
			return
		}
	}
}

// skipToContinuation skips whitespace, and reports whether the next word may belong to the current
// scalar.
func (c *yamlCounter) skipToContinuation() bool {
	c.skipSpace()
	return c.at < len(c.data) && !c.atDocumentMarker() && (len(c.flow) > 0 || c.at-c.lineStart > c.indent())
}

func (c *yamlCounter) atDocumentMarker() bool {
	rest := c.data[c.at:]
	return c.at == c.lineStart && (bytes.HasPrefix(rest, []byte("---")) || bytes.HasPrefix(rest, []byte("..."))) && c.isBlank(c.at+3)
}

func (c *yamlCounter) skipSpace() {
	for c.at < len(c.data) {
		if b := c.data[c.at]; b == ' ' || b == '\t' {
			c.at++
		} else if n := newlineLength(c.data[c.at:]); n > 0 {
			c.at += n
			c.lineStart, c.key = c.at, -1
		} else {
			return
		}
	}
}

func (c *yamlCounter) skipLine() {
	for c.at < len(c.data) && newlineLength(c.data[c.at:]) == 0 {
		c.at++
	}
}

// isBlank reports whether there is whitespace, or the end of the file, at an offset.
func (c *yamlCounter) isBlank(i int) bool {
	return i >= len(c.data) || c.data[i] == ' ' || c.data[i] == '\t' || newlineLength(c.data[i:]) > 0
}

// newlineLength returns the length of the newline that starts text, or 0. YAML 1.1 has three beyond
// ASCII.
func newlineLength(text []byte) int {
	switch b := text[0]; {
	case b == '\n' || b == '\r':
		return 1
	case b == 0xc2 && len(text) > 1 && text[1] == 0x85:
		return 2
	case b == 0xe2 && len(text) > 2 && text[1] == 0x80 && text[2]|1 == 0xa9:
		return 3
	}
	return 0
}
