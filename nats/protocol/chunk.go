package protocol

import (
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
)

// Limits of the reply to a list or since request (kv.list, kv.since), which is sent in chunks.
const (
	ChunkBytes    = 64 << 10 // size of a chunk; one that holds a single entry may be larger
	MaxOpenChunks = 8        // chunks of a reply that may be unacknowledged
	MaxOpenBytes  = 1 << 20  // total size of the unacknowledged chunks; a single one may be larger
	// AckTime is how long the node waits for the next acknowledgement. The reply as a whole has
	// no time limit.
	AckTime     = 10 * time.Second
	ListingTime = time.Minute // how long the node keeps the state of an interrupted list, so that it can be resumed
)

// AckEnough is the payload of an acknowledgement with which a client ends a reply that it no
// longer needs. Older nodes treat it as an ordinary acknowledgement.
const AckEnough = "enough"

// Chunk holds the headers of one chunk of a reply.
type Chunk struct {
	Revision uint64   // revision of the state that the reply shows, the same in all its chunks: [HeaderRev]
	Number   uint64   // position in the reply, from 1: [HeaderChunk]
	Last     bool     // whether this is the last chunk: [HeaderLast]
	Cluster  string   // ID of the cluster, or empty: [HeaderCluster]
	Encoding Encoding // of the payload: [HeaderEncoding]
}

// Header returns c as NATS headers.
func (c Chunk) Header() nats.Header {
	h := nats.Header{
		HeaderRev:   {strconv.FormatUint(c.Revision, 10)},
		HeaderChunk: {strconv.FormatUint(c.Number, 10)},
	}
	if c.Last {
		h[HeaderLast] = []string{"true"}
	}
	if c.Cluster != "" {
		h[HeaderCluster] = []string{c.Cluster}
	}
	if c.Encoding != Text {
		h[HeaderEncoding] = []string{string(c.Encoding)}
	}
	return h
}

// DecodeChunk decodes the headers of a chunk. The caller has checked that the message is not an
// error.
func DecodeChunk(m *nats.Msg) (c Chunk, err error) {
	if c.Revision, err = strconv.ParseUint(m.Header.Get(HeaderRev), 10, 64); err != nil {
		return Chunk{}, badChunk(m, HeaderRev)
	}
	if c.Number, err = strconv.ParseUint(m.Header.Get(HeaderChunk), 10, 64); err != nil || c.Number == 0 {
		return Chunk{}, badChunk(m, HeaderChunk)
	}
	switch last := m.Header.Get(HeaderLast); last {
	case "":
	case "true":
		c.Last = true
	default:
		return Chunk{}, badChunk(m, HeaderLast)
	}
	switch c.Encoding = Encoding(m.Header.Get(HeaderEncoding)); c.Encoding {
	case Text, Binary, Snappy:
	default:
		return Chunk{}, badChunk(m, HeaderEncoding)
	}
	c.Cluster = m.Header.Get(HeaderCluster)
	return c, nil
}

func badChunk(m *nats.Msg, name string) error {
	return fmt.Errorf("nats: the message is not a chunk of a list: header %s is %q", name, m.Header.Get(name))
}
