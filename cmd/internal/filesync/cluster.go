package filesync

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// A target records the ID of the cluster that its files came from. Otherwise, a sync that starts
// while only a node with the wrong data directory is reachable would drop all keys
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

func (d *syncedDir) isEmptied(cluster string) bool {
	f, err := atomicfile.Lock(d.dir)
	if err != nil {
		return false
	}
	defer f.Close()
	former, _ := readCluster(f) // "" after an error, which is no cluster's ID
	own, _, err := d.list(f)
	return err == nil && len(own) == 0 && clusterid.Same(former, cluster)
}

// origin is where the content of a single file came from.
type origin struct {
	path    string // of the side file, whose first line has the cluster's ID and the patterns
	cluster string
	keys    string // its other lines: the stored keys, in subject form
}

// loadOrigin reads what an earlier process has recorded, unless the file is gone, or is now meant for
// other keys.
func (t *syncedFile) loadOrigin() {
	f, err := atomicfile.Lock(t.dir)
	if err != nil { // the first write reports that
		return
	}
	defer f.Close()
	name := sideName(clusterRecord, t.name)
	record, err := f.ReadFile(name)
	header, keys, _ := strings.Cut(string(record), "\n")
	cluster, patterns, _ := strings.Cut(header, " ")
	if err == nil && f.Exists(t.name) && hasPatterns(t.scope, patterns) {
		t.origin.Store(&origin{f.Path(name), cluster, keys})
	}
}

// hasPatterns reports whether scope has all patterns of a recorded [mirror.Scope.String]. It may have
// more layers.
func hasPatterns(scope mirror.Scope, recorded string) bool {
	return !slices.ContainsFunc(strings.Fields(recorded), func(pattern string) bool { return !slices.Contains(scope.Patterns, pattern) })
}

// recordOrigin notes that the file holds s. It ignores a failure, which matters only after a restart,
// because a file that is already correct needs no writable directory.
func (t *syncedFile) recordOrigin(f *atomicfile.Dir, s *fanout.State, cluster string) {
	if cluster == "" {
		return
	}
	var keys strings.Builder
	for e := range mirror.Stored(s).All() {
		keys.WriteString(fanout.SubjectForm(e.Key) + "\n")
	}
	name := sideName(clusterRecord, t.name)
	t.origin.Store(&origin{f.Path(name), cluster, keys.String()})
	writeSideFile(f, name, fmt.Appendf(nil, "%s %s\n%s", cluster, t.scope, keys.String()))
}

// checkCluster returns an error from [follow.KeptErrorf] if the file came from another cluster, and
// this one lacks more of its keys than it holds keys.
func (t *syncedFile) checkCluster(keys *follow.Keys) error {
	o := t.origin.Load()
	if o == nil || !clusterid.Differ(o.cluster, keys.Cluster) {
		return nil
	}
	stored, lacks := mirror.Stored(keys.State), 0
	for name := range strings.FieldsSeq(o.keys) {
		if key, err := fanout.ParseSubjectForm(name); err != nil || stored.Entry(key) == nil {
			lacks++
		}
	}
	if !clusterid.LacksMost(lacks, stored.Len()) {
		return nil
	}
	return follow.KeptErrorf("the keys in %s are from another cluster, and this one lacks most of them, so it was left unchanged; check whether a node was started with the wrong data directory, or delete %s and restart to adopt this cluster's keys", t.path, o.path)
}

func (t *syncedFile) isEmptied(cluster string) bool {
	o := t.origin.Load()
	return o != nil && o.cluster == cluster && o.keys == ""
}
