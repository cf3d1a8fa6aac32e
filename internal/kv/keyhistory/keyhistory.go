// Package keyhistory defines the versions of a key. The state machine keeps them and the clients
// receive them, and neither may import the other.
package keyhistory

import (
	"time"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Version is one change of a key. A put of the current value is not a change, so the newest
// version's revision can be lower than the key's.
type Version struct {
	Kind      Kind
	Value     []byte // nil unless Kind is Put
	Revision  uint64
	Time      time.Time // when the leader appended the change to its log, in UTC
	Author    Author
	form.Form // zero unless Kind is Put
}

// Kind is the kind of change that produced a [Version].
type Kind string

// Kinds of versions.
const (
	Put    Kind = "put"    // set a value without a TTL
	Delete Kind = "delete" // deleted the key
	Purge  Kind = "purge"  // deleted the key and all its earlier versions
	TTL    Kind = "ttl"    // gave the key a TTL; neither its values nor its expiry are recorded from then on
	Purged Kind = "purged" // set a value, which was purged along with all earlier versions
)

// String returns the name of the kind, such as "put".
func (k Kind) String() string { return string(k) }

// Author identifies who made a change. The zero Author is anonymous.
type Author struct {
	// Name is at most 128 bytes of printable UTF-8.
	Name string
	// Verified means that a node authenticated the name. Otherwise it is only the client's claim.
	Verified bool
	// Message is what the author said about the change, in at most 256 bytes of text.
	Message string
}
