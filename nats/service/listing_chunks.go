package service

import "github.com/watchcast/watchcast/nats/protocol"

// chunk is the payload of one message of a reply.
type chunk struct {
	data     []byte
	encoding protocol.Encoding
	lastKey  string
	more     bool // it is not the last chunk
	hasTTL   bool // an entry has a remaining TTL, so the chunk must not be cached
}

// chunkFormat is what the chunks of a reply depend on, besides its entries.
type chunkFormat struct {
	encoding protocol.Encoding // Text or Binary
	limit    int               // bytes; a chunk with a single entry may be larger
}

// chunkOverhead is an upper bound for the size of a chunk's headers.
const chunkOverhead = 512

// chunkLimit returns the size of chunks for a NATS server that accepts messages of maxPayload bytes. That server
// reads at most 64 KiB at a time, and has to copy a message that does not fit, so there is room for the control line.
func chunkLimit(maxPayload int64) int {
	return min(protocol.ChunkBytes-2<<10, int(maxPayload)-chunkOverhead)
}

// chunkSource returns the chunks of a reply one by one. The data of a chunk is valid until the next call.
type chunkSource interface {
	// ready returns the next chunk if it needs no encoding.
	ready() (chunk, bool)
	// encode returns the next chunk in any case.
	encode() chunk
}

// chunker is a [chunkSource] that encodes every chunk.
type chunker struct {
	chunkFormat
	entries func() (protocol.Change, bool)

	begun bool
	entry protocol.Change // the next one to encode
	more  bool            // entry is valid
	buf   []byte
}

func (c *chunker) advance() {
	c.entry, c.more = c.entries()
	if c.entry.TTL > 0 {
		c.entry.TTL = shownTTL(c.entry.TTL)
	}
}

func (c *chunker) ready() (chunk, bool) { return chunk{}, false }

func (c *chunker) encode() (out chunk) {
	if !c.begun {
		c.begun = true
		c.advance()
	}
	appendEntry := protocol.AppendChange
	if c.encoding == protocol.Binary {
		appendEntry = protocol.AppendBinaryChange
	}
	for c.buf = c.buf[:0]; c.more; c.advance() {
		n := len(c.buf)
		if c.buf = appendEntry(c.buf, c.entry); n > 0 && len(c.buf) > c.limit {
			c.buf = c.buf[:n]
			break
		}
		out.lastKey, out.hasTTL = c.entry.Key, out.hasTTL || c.entry.TTL > 0
	}
	out.data, out.encoding, out.more = c.buf, c.encoding, c.more
	return out
}
