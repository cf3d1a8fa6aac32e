package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/google/uuid"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// IdentityFile records which node, directory and cluster the data belongs to. It is persisted
// unless the node is in-memory.
type IdentityFile struct {
	path   string // empty for a node in memory
	unused bool   // created by this process and not yet sent to any peer; see [IdentityFile.Use]

	changing sync.Mutex // held while the file is written
	mu       sync.Mutex // held while now is read or replaced
	now      identityContent
}

// Identity identifies a node, its data directory and its cluster. Nodes exchange it in the
// handshake.
type Identity struct {
	Node      string `json:"node"`
	Directory string `json:"directory"` // random ID, chosen when the directory is created
	Cluster   string `json:"cluster"`   // cluster ID; empty until the node learns it
}

// identityContent is the file's JSON content.
type identityContent struct {
	Identity
	// InitialMembers maps each initial member's ID to its data directory ID, if this node is one of
	// them. It is written before Raft's configuration.
	InitialMembers map[string]string `json:"founders,omitempty"`
	// Begun is set before this directory votes or acknowledges entries for the first time. From
	// then on it cannot be used without its Raft log.
	Begun bool `json:"begun,omitempty"`
	// CheckedFormat is the latest log format of the release that has last checked that no other member
	// is too old to run with it. It is set along with Begun.
	CheckedFormat int `json:"checked_format,omitempty"`
}

// NewIdentityFile returns the identity of an in-memory node, which has no file.
func NewIdentityFile(who Identity) *IdentityFile {
	return &IdentityFile{now: identityContent{Identity: who}}
}

// OpenIdentityFile reads the record at path, or creates one with a new directory ID.
func OpenIdentityFile(path, node string) (*IdentityFile, error) {
	i := NewIdentityFile(Identity{Node: node, Directory: uuid.NewString()})
	i.path = path
	content, err := readIdentity(path, node)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		i.unused = true
		return i, i.change(func(*identityContent) {})
	case err != nil:
		return nil, err
	}
	i.now = content
	return i, nil
}

// readIdentity reads the record at path, and fails if it belongs to another node. The error wraps
// [fs.ErrNotExist] if there is no record.
func readIdentity(path, node string) (f identityContent, err error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return f, fmt.Errorf("%w: %s cannot be read; %s: %w", errs.ErrDataDir, path, Remedy(err), err)
	}
	if err := checkRecord(path, data); err != nil {
		return f, err
	}
	if _, err := decodeRecord(data, &f); err != nil || f.Node == "" || f.Directory == "" {
		return f, fmt.Errorf("%w: %s does not identify which node this directory belongs to; if it belongs to %s, delete this one file: the node restores it from its Raft log", errs.ErrCorrupt, path, node)
	}
	if f.Node != node {
		return f, fmt.Errorf("%w: according to %s, this directory belongs to node %q, not %q; use that ID, or use a separate directory for %q", errs.ErrDataDir, path, f.Node, node, node)
	}
	if f.InitialMembers == nil && f.Cluster != "" {
		f.Begun = true // release 0.1 does not write Begun, but learns the cluster ID only from its log
	}
	return f, nil
}

// Use must be called before the identity is sent to other nodes.
func (i *IdentityFile) Use() { i.unused = false }

// DropUnused removes a new record that was never used because the node failed to start, so that the
// directory can still be used with a different ID.
func (i *IdentityFile) DropUnused() error {
	if !i.unused {
		return nil
	}
	return os.Remove(i.path)
}

// Get returns the current identity.
func (i *IdentityFile) Get() Identity {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.now.Identity
}

// InitialMembers returns the IDs of the data directories that bootstrapped the cluster, by node ID.
// It returns nil unless this node is an initial member.
func (i *IdentityFile) InitialMembers() map[string]string {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.now.InitialMembers
}

func (i *IdentityFile) begun() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.now.Begun
}

// Learn records the cluster ID, unless one is already set. Like RecordBootstrap, Begin and Recover,
// it returns once the record is on disk.
func (i *IdentityFile) Learn(cluster string) error {
	if i.Get().Cluster != "" {
		return nil
	}
	return i.change(func(f *identityContent) { f.Cluster = cluster })
}

// RecordBootstrap records the cluster's initial members, which include this node.
func (i *IdentityFile) RecordBootstrap(initial map[string]string) error {
	return i.change(func(f *identityContent) {
		f.InitialMembers, f.Cluster = maps.Clone(initial), DeriveClusterID(initial)
	})
}

// Begin records that this directory may vote and acknowledge entries.
func (i *IdentityFile) Begin() error {
	if i.UpgradeChecked() {
		return nil
	}
	begun := i.begun()
	err := i.change(func(f *identityContent) { f.Begun, f.CheckedFormat = true, fsm.LatestFormat })
	if begun { // a full disk must not prevent this start, and the next one can check again
		return nil
	}
	return err
}

// UpgradeChecked reports whether a release with this one's log formats has called [IdentityFile.Begin],
// before which it checks the other members' versions. An earlier release's check was less strict.
func (i *IdentityFile) UpgradeChecked() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.now.CheckedFormat >= fsm.LatestFormat
}

// Recover restores the directory ID from the Raft log if the identity file was lost. A recreated
// file is recognized by Begun being unset.
func (i *IdentityFile) Recover(directory string) error {
	if i.begun() || directory == "" || directory == i.Get().Directory {
		return nil
	}
	return i.change(func(f *identityContent) { f.Directory = directory })
}

func (i *IdentityFile) change(change func(*identityContent)) error {
	i.changing.Lock()
	defer i.changing.Unlock()
	next := i.now // i.now changes only under changing
	change(&next)
	if i.path != "" {
		data, err := encodeRecord(next)
		if err != nil {
			return err
		}
		if err := replaceFile(i.path, data, true); err != nil {
			return fmt.Errorf("%w: %s cannot be written; %s: %w", errs.ErrDataDir, i.path, Remedy(err), err)
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.now = next
	return nil
}

// DeriveClusterID returns the ID of the cluster that these data directories bootstrap. Every
// initial member derives the same ID.
func DeriveClusterID(initial map[string]string) string {
	var text strings.Builder
	for _, id := range slices.Sorted(maps.Keys(initial)) {
		fmt.Fprintf(&text, "%s %s\n", id, initial[id])
	}
	return uuid.NewSHA1(uuid.Nil, []byte(text.String())).String()
}

// Cluster returns the ID of the cluster that the directory belongs to, or "" if it is unknown.
func (d *Dir) Cluster() string {
	who, _ := readIdentity(d.Identity(), "")
	return who.Cluster
}
