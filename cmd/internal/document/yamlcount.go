package document

import (
	"bytes"
	"cmp"
)

// countYAML enforces the limits. The library builds its whole tree in one call, and exports no
// scanner, so this finds the tokens by the same rules. It leaves syntax errors to the library.
// TestYAMLCountMatchesTheLibrary compares the two.
func countYAML(data []byte) error { return newYAMLCounter(data).count() }

type yamlCounter struct {
	budget
	keys      keyCounter
	lastAt    int // offset of the previous token
	aliases   aliasCounter
	data      []byte
	at        int    // offset of the next byte
	lineStart int    // offset of the current line
	last      byte   // first byte of the previous token, or 0 for a plain scalar
	indents   []int  // columns of the open block maps and lists, after -1 for the document
	key       int    // column of the token that a colon would make a name, or -1
	list      int    // column of the outermost open block list, or -1
	flow      []byte // the open brackets and braces
	flowLists int    // number of open brackets
	inMap     bool   // the last block indicator was not a dash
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
	start := c.at
	b, last, column, inFlow := c.data[start], c.last, start-c.lineStart, len(c.flow) > 0
	switch {
	case b == '#', b == '%' && column == 0:
		c.skipLine()
		return nil
	case c.atDocumentMarker():
		c.at, c.indents, c.list = c.at+3, c.indents[:1], -1
		c.aliases.end(func(anchor) bool { return true })
		return c.value()
	case !inFlow:
		c.closeBlocks(column)
		c.aliases.end(func(a anchor) bool {
			dash := b == '-' && c.isBlank(start+1) // a list may be indented like the map that contains it
			return column < a.indent || column == a.indent && !(dash && a.inMap)
		})
	case startsItem(last, b):
		c.inPair = false
		if err := c.value(); err != nil {
			return err
		}
	}
	name := c.data[c.lastAt:start]
	c.at, c.last, c.lastAt = c.at+1, b, start
	alone := c.isBlank(c.at) || b == ':' && inFlow && endsItem(c.data[c.at])
	followsName := last != ':' && last != '?' && !startsItem(last, b) // as in {"a":1}
	switch {
	case b == '[', b == '{', b == ']', b == '}', b == ',':
		c.flowIndicator(b)
	case inFlow && (b == '?' && alone || b == ':' && (alone || followsName)):
		c.endFlowAnchors()
		if b == ':' {
			c.aliases.size += nodeBytes
		}
		if c.flow[len(c.flow)-1] == '[' && !c.inPair { // [a: b] contains a map
			c.inPair = true
			return c.value()
		}
		return c.member(b, last, name)
	case alone && (b == '-' || b == '?' || b == ':'):
		if c.key == column { // no name precedes it in this line
			name = nil
		}
		return cmp.Or(c.blockIndicator(b, column), c.member(b, last, name))
	case b == '&', b == '*', b == '!':
		for !c.isBlank(c.at) && !isFlowIndicator(c.data[c.at]) {
			c.at++
		}
		if name := c.data[start+1 : c.at]; b == '*' {
			return c.aliases.repeat(name)
		} else if b == '&' {
			c.aliases.begin(anchor{name: name, at: start, indent: c.indent(), flow: len(c.flow), inMap: c.inMap})
		}
	case b == '"', b == '\'':
		c.at = closingQuote(c.data, start) + 1
		c.aliases.size += c.at - start - len(`""`)
	case !inFlow && (b == '|' || b == '>'):
		for c.skipLine(); c.skipToContinuation(); {
			text := c.at
			c.skipLine()
			c.aliases.size += c.at - text + len("\n")
		}
	default:
		c.last = 0
		c.skipPlain()
		if len(c.aliases.open) > 0 {
			c.aliases.size += len(bytes.TrimSpace(c.data[start:c.at]))
		}
	}
	return nil
}

func (c *yamlCounter) value() error {
	c.aliases.size += nodeBytes
	return c.spend(len(c.indents)-1+len(c.flow), c.list >= 0 || c.flowLists > 0)
}

// member counts the key of a map's member, if b is the colon after a scalar.
func (c *yamlCounter) member(b, last byte, name []byte) error {
	if b != ':' || last != 0 && last != '"' && last != '\'' || c.list >= 0 || c.flowLists > 0 {
		return nil
	}
	return c.keys.add(len(c.indents)-2+len(c.flow), name)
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
	c.key, c.inMap = -1, b != '-'
	if b == ':' {
		c.aliases.end(func(a anchor) bool { return a.at >= c.lineStart+start }) // those of the name
		c.aliases.size += nodeBytes
	}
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

// endFlowAnchors ends the anchors inside the innermost brackets or braces.
func (c *yamlCounter) endFlowAnchors() {
	c.aliases.end(func(a anchor) bool { return a.flow >= len(c.flow) })
}

func (c *yamlCounter) flowIndicator(b byte) {
	if endsItem(b) {
		c.endFlowAnchors()
	}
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
		for c.skipWord(); !c.isBlank(c.at); c.skipWord() {
			if b := c.data[c.at]; b == ':' && (c.isBlank(c.at+1) || inFlow && endsItem(c.data[c.at+1])) || inFlow && isFlowIndicator(b) {
				return
			}
			c.at++
		}
		if !c.skipToContinuation() || c.data[c.at] == '#' {
			return
		}
	}
}

// skipWord quickly moves past bytes that cannot end a scalar.
func (c *yamlCounter) skipWord() {
	for i, b := range c.data[c.at:] {
		if mayEndScalar[b] {
			c.at += i
			return
		}
	}
	c.at = len(c.data)
}

var mayEndScalar = [256]bool{' ': true, '\t': true, '\n': true, '\r': true, 0xc2: true, 0xe2: true, ':': true, ',': true, '[': true, ']': true, '{': true, '}': true}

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
