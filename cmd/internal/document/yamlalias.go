package document

// maxAnchors bounds the memory of an [aliasCounter]. Further anchors are left to [yamlReader].
const maxAnchors = 1_000_000

// aliasCounter enforces maxAliasBytes for a [yamlCounter], before the library builds its tree. It
// measures text as it is written, so an escape counts for more than its character.
type aliasCounter struct {
	size     int            // of the names and values so far; only its growth within an anchor matters
	open     []anchor       // whose nodes have not ended, the innermost last
	sizes    map[string]int // of the anchored nodes; 0 until a node has ended
	expanded int
}

// anchor is the start of a node that aliases can repeat.
type anchor struct {
	name   []byte
	at     int  // its offset
	indent int  // column of the block map or list around it
	inMap  bool // that block is a map
	flow   int  // number of brackets and braces around it
	before int  // [aliasCounter.size] at its start
}

func (c *aliasCounter) begin(a anchor) {
	if c.sizes == nil {
		c.sizes = make(map[string]int)
	}
	if len(c.sizes) == maxAnchors || len(c.open) > maxDepth {
		delete(c.sizes, string(a.name))
		return
	}
	a.before = c.size
	c.open, c.sizes[string(a.name)] = append(c.open, a), 0
}

// end records the sizes of the innermost nodes, for as long as they have ended.
func (c *aliasCounter) end(hasEnded func(anchor) bool) {
	for len(c.open) > 0 && hasEnded(c.open[len(c.open)-1]) {
		a := c.open[len(c.open)-1]
		c.open = c.open[:len(c.open)-1]
		if size, ok := c.sizes[string(a.name)]; ok && size == 0 { // otherwise an inner anchor has taken the name
			c.sizes[string(a.name)] = nodeBytes + c.size - a.before
		}
	}
}

// repeat counts an alias.
func (c *aliasCounter) repeat(name []byte) error {
	size := c.sizes[string(name)]
	c.size += len(name) + size
	c.expanded += size
	if c.expanded > maxAliasBytes {
		return errAliasBytes
	}
	return nil
}
