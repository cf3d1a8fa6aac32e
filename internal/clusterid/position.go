// Package clusterid defines positions: revisions together with the ID of their cluster.
package clusterid

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
)

// Position is a point in a cluster's history: all changes up to and including a revision. It includes the cluster because
// a cluster that replaces a lost one reuses its revisions. Its text, such as 1234-5f0c2a91, is that of an HTTP event ID.
type Position struct {
	Revision uint64
	Cluster  string // start of the cluster's ID; empty if it is unknown
}

const shownBytes = 8 // of the cluster's ID

// At returns the position of a revision in the cluster with this ID.
func At(revision uint64, cluster string) Position {
	return Position{revision, cluster[:min(shownBytes, len(cluster))]}
}

var positionText = regexp.MustCompile(`^([0-9]+)(?:-(.{1,8}))?$`)

// ParsePosition parses a position, or a plain revision.
func ParsePosition(text string) (Position, error) {
	if match := positionText.FindStringSubmatch(text); match != nil {
		if revision, err := strconv.ParseUint(match[1], 10, 64); err == nil && revision < math.MaxUint64 {
			return Position{revision, match[2]}, nil
		}
	}
	return Position{}, fmt.Errorf("%.100q is neither a position, such as 1234-5f0c2a91, nor a revision", text)
}

func (p Position) String() string {
	text := strconv.FormatUint(p.Revision, 10)
	if p.Cluster == "" {
		return text
	}
	return text + "-" + p.Cluster
}

// IsForeign reports whether p is known to belong to another cluster than the one with this ID.
func (p Position) IsForeign(cluster string) bool {
	return p.Cluster != "" && cluster != "" && p.Cluster != At(0, cluster).Cluster
}
