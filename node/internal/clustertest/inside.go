package clustertest

import (
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/inside"
)

// ValueHeadroom is how much smaller than Config.MaxPayload the largest value is.
const ValueHeadroom = 4 << 10

// Inside returns the components of a node.
func Inside(n *node.Node) inside.Parts { return inside.PartsOf(n) }

// Tuning returns the settings in c that only tests can change.
func Tuning(c *node.Config) *inside.Tuning { return inside.TuningOf(c) }

// ConfigOf returns the configuration of a node, with the defaults filled in.
func ConfigOf(n *node.Node) node.Config { return *Inside(n).Config.(*node.Config) }

// RaftID returns the ID of a node as Raft's type.
func RaftID(n *node.Node) raft.ServerID { return raft.ServerID(n.ID()) }
