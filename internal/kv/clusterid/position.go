// Package clusterid decides what a changed cluster ID means, and defines positions: revisions
// together with the ID of their cluster.
package clusterid

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
)

// Position is a point in a cluster's history: all changes up to and including a revision. It
// includes the cluster because a cluster that replaces a lost one reuses its revisions. Its text,
// such as 1234-5f0c2a91, is that of an HTTP event ID.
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
func (p Position) IsForeign(cluster string) bool { return Differ(p.Cluster, cluster) }

// Same reports whether two IDs are known to be of one cluster. Only their starts count, because
// HTTP clients and files never get the rest.
func Same(a, b string) bool { return a != "" && At(0, a) == At(0, b) }

// Differ reports whether two IDs are known to be of different clusters.
func Differ(a, b string) bool { return a != "" && b != "" && !Same(a, b) }

// LacksMost reports whether a consumer must keep its keys although the cluster ID has changed,
// because a node was probably started with the wrong data directory. missing counts the consumer's
// keys that the new cluster lacks, and present those that the cluster holds.
func LacksMost(missing, present int) bool { return missing > present }

// ErrLacksMost is why a mirror keeps its state in that case. Package grpcresolver recognizes it by
// the words "another cluster".
var ErrLacksMost = errors.New("the last keys are from another cluster, and this one lacks most of them")

// Member is a mirror's source that belongs to a cluster. Package grpcresolver, which imports
// nothing internal, has a copy.
type Member interface{ ClusterID() string }
