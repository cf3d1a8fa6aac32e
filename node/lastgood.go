package node

import (
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/lastgood"
)

// With the cluster's ID, a node that was started with an empty data directory cannot wipe its application's cache file.
func init() {
	lastgood.ClusterOf = func(source fanout.Source) string {
		n, ok := source.(*Node)
		if !ok {
			return ""
		}
		cluster, _ := n.machine.Cluster()
		return cluster.ID
	}
}
