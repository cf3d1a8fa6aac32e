package clustertest

import (
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/smalldisk"
	"github.com/watchcast/watchcast/node"
)

// OnSmallDisk returns the configuration of a node with its data on a small disk.
func OnSmallDisk(t *testing.T) (node.Config, *smalldisk.Disk) {
	t.Helper()
	disk := smalldisk.New(t, 160*MiB) // a bit more than two segments of the log
	c := Single(t)
	c.DataDir = filepath.Join(disk.Dir, "data")
	return c, disk
}
