// Package census defines what nodes report about their clients and prefixes, and how clients are
// ranked and grouped. See ADR 52.
package census

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/sizes"
)

const maxPatterns = 4 // per client

// Listing is the body of /v1/clients.
type Listing struct {
	Clients      []*Client `json:"clients"`                 // busiest first
	Omitted      int       `json:"omitted,omitempty"`       // rows after the first screen
	Missing      []Missing `json:"missing,omitempty"`       // if empty, every connected client was seen
	Undercounted []string  `json:"undercounted,omitempty"`  // nodes at which the rates of short connections are too low
	Loops        []Loop    `json:"loops,omitempty"`         // furthest behind first; their clients are also in Clients
	OmittedLoops int       `json:"omitted_loops,omitempty"` // rows after the first screen
}

// Missing is why some clients of a node may not be listed.
type Missing struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
}

// Identity is what a node knows about the other end of a connection. Name and Library are the
// client's own claims.
type Identity struct {
	Via     string `json:"via"`               // NATS, HTTP or in-process
	Address string `json:"address,omitempty"` // without the port, so that leaked and short connections add up
	User    string `json:"user,omitempty"`
	Name    string `json:"name,omitempty"`
	Library string `json:"library,omitempty"`
}

func (id Identity) printable() Identity {
	id.User, id.Name, id.Library = printable(id.User), printable(id.Name), printable(id.Library)
	return id
}

// Client is all connections with one identity at one node, or a group of such clients.
type Client struct {
	Node string `json:"node"`
	Identity
	Hosts          int       `json:"hosts,omitempty"` // only in a group
	Connections    int       `json:"connections"`
	Requests       float64   `json:"requests_per_second"`
	BytesIn        float64   `json:"bytes_in_per_second"`
	BytesOut       float64   `json:"bytes_out_per_second"`
	WaitingBytes   int       `json:"waiting_bytes"`   // the backlog of a NATS client
	WaitingChanges int       `json:"waiting_changes"` // the backlog of any other
	Watches        int       `json:"watches"`
	Patterns       []Pattern `json:"patterns,omitempty"` // the most frequent ones
}

// Pattern is a key or pattern, and the number of its watches.
type Pattern struct {
	Match   string `json:"match"`
	Watches int    `json:"watches"`
}

// Watch counts n watches of a pattern.
func (c *Client) Watch(pattern string, n int) {
	c.Watches += n
	c.Patterns = append(c.Patterns, Pattern{pattern, n})
}

// mostFrequent merges equal patterns, and returns those with the most watches.
func mostFrequent(patterns []Pattern) []Pattern {
	watches := make(map[string]int)
	for _, p := range patterns {
		watches[p.Match] += p.Watches
	}
	ranked := slices.SortedFunc(maps.Keys(watches), func(a, b string) int {
		return cmp.Or(watches[b]-watches[a], strings.Compare(a, b))
	})
	var kept []Pattern
	for _, match := range ranked[:min(len(ranked), maxPatterns)] {
		kept = append(kept, Pattern{printable(match), watches[match]})
	}
	return kept
}

// printable makes a client's claim safe for a terminal, and bounds its length.
func printable(claim string) string {
	if len(claim) > authorname.MaxBytes {
		claim = strings.ToValidUTF8(claim[:authorname.MaxBytes-len("…")], "") + "…"
	}
	return authorname.Clean(claim)
}

// Tally collects one node's clients during a sample. Until [Tally.Finish], their rates hold totals.
type Tally map[Identity]*Client

// Of returns the client with an identity, and adds it if it is new.
func (t Tally) Of(id Identity) *Client {
	id = id.printable()
	if t[id] == nil {
		t[id] = &Client{Identity: id}
	}
	return t[id]
}

// Finish returns the clients, given the node's ID and the duration of the sample.
func (t Tally) Finish(node string, sample time.Duration) []*Client {
	seconds := max(sample, time.Millisecond).Seconds()
	for _, c := range t {
		c.Node, c.Patterns = node, mostFrequent(c.Patterns)
		c.Requests /= seconds
		c.BytesIn /= seconds
		c.BytesOut /= seconds
	}
	return slices.Collect(maps.Values(t))
}

// Usage is the body of /v1/usage.
type Usage struct {
	Seconds  float64       `json:"seconds"`           // over which the rates are averaged
	Branches []Branch      `json:"branches"`          // the largest and the busiest, by size
	Omitted  int           `json:"omitted,omitempty"` // the number of other branches
	Total    Branch        `json:"total"`
	Quotas   []sizes.Quota `json:"quotas,omitempty"` // of the prefix and of those under it, fullest first
}

// Branch is a key, or the keys under a prefix.
type Branch struct {
	Match   string  `json:"match"`
	Keys    int     `json:"keys"`
	Bytes   int64   `json:"bytes"` // as the quota counts them
	Changes float64 `json:"changes_per_second"`
	Written float64 `json:"bytes_written_per_second"`
}
