package filesync

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// A directory records the ID of the cluster that its files came from. Otherwise, a sync that starts
// while only a node with the wrong data directory is reachable would delete the files of all keys
// that this node lacks.

// readCluster returns the recorded ID, or "" if there is none.
func readCluster(f *atomicfile.Dir) (string, error) {
	data, err := f.ReadFile(clusterName)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("cannot read %s: %w", f.Path(clusterName), cause(err))
	}
	return strings.TrimSpace(string(data)), nil
}

// checkCluster returns an error from [follow.KeptErrorf] if the files came from another cluster,
// and this one lacks more than half of their keys.
func (d *syncedDir) checkCluster(keys *follow.Keys) error {
	f, err := atomicfile.Lock(d.path)
	if errors.Is(err, fs.ErrNotExist) { // the directory behind a removed link is still written
		f, err = atomicfile.Lock(*d.sharedDir.Load())
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot open %s: %w", d.path, cause(err))
	}
	defer f.Close()
	former, err := readCluster(f)
	if err != nil || !clusterid.Differ(former, keys.Cluster) {
		return err
	}
	own, _, err := d.list(f)
	if err != nil {
		return err
	}
	lacks := len(without(own, d.names(keys.State)))
	if !clusterid.LacksMost(lacks, len(own)-lacks) { // its other keys would not make up for a deleted file
		return nil
	}
	return follow.KeptErrorf("the files in %s are from another cluster, and this one lacks %d of their %d keys, so they were left unchanged; check whether a node was started with the wrong data directory, or delete %s to adopt this cluster's keys", d.path, lacks, len(own), f.Path(clusterName))
}
