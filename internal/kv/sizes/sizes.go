// Package sizes defines the limits and overheads on which several layers must agree.
package sizes

// The most operations in a batch. Both are part of the log format and of the protocol.
const (
	Batch      = 128  // in every log format
	LargeBatch = 4096 // from log format 5 on
)

// A write weighs its keys and values plus these: the bytes that take as long to commit as an empty
// write, or as another operation in a batch. The leader's queue and each node's brake count weight.
const (
	WriteWeight     = 2 << 10
	OperationWeight = 768
)

// EventOverhead is the memory that a fanout.Event uses in addition to its key and values: the
// struct, rounded up to an allocator size class, and its slot in the ring.
const EventOverhead = 192

// KeyOverhead is the approximate memory of a stored key, apart from its name and value. It counts
// toward the quota, so all nodes must agree on it.
const KeyOverhead = 200

// MessageOverhead is the approximate memory of the message of a write, apart from its text. It counts
// toward the quota and the history's budget, so all nodes must agree on it.
const MessageOverhead = 150

// PrefixMarginShare divides a prefix's quota to give the margin by which locks, held keys and
// reports may exceed it.
const PrefixMarginShare = 10

// Quota is the size and the limit of a prefix at one node.
type Quota struct {
	Prefix string `json:"prefix"` // in subject form
	Bytes  int64  `json:"bytes"`  // of its keys, values and messages, with their overheads
	Limit  int64  `json:"limit"`
}
