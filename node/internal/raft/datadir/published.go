package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"

	"github.com/watchcast/watchcast/internal/base/jsonerr"
)

// Published tracks the position up to which events have reached all nodes. The leader derives it
// from acknowledgements, and other nodes from the leader's beacons. A new leader resumes publishing
// after it.
//
// The position is never derived from the Raft log, whose end may hold uncommitted entries that will
// be replaced, and which does not record what was published.
type Published struct {
	mu  sync.Mutex
	now Position

	fileMu  sync.Mutex // held while the file is written
	written publishedContent
	mark    func() LogMark // nil until Raft runs
}

// publishedContent is the file's JSON content.
type publishedContent struct {
	Position
	Log LogMark `json:"log,omitzero"`
}

// Position is a revision up to which events have reached all nodes, according to the leader of a
// term.
type Position struct {
	Cluster  string `json:"cluster"`
	Term     uint64 `json:"term"`
	Revision uint64 `json:"revision"`
}

// Note advances the position. It ignores older terms, whose leader has not yet noticed that it was
// replaced.
func (p *Published) Note(n Position) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n.Term < p.now.Term {
		return
	}
	if n.Cluster == p.now.Cluster {
		n.Revision = max(n.Revision, p.now.Revision)
	}
	p.now = n
}

// Forget discards the position, for when it refers to a different state.
func (p *Published) Forget() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.now = Position{}
}

// Get returns the position, and whether there is one.
func (p *Published) Get() (Position, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.now, p.now != Position{}
}

// TrackLog makes each Save also store the current mark.
func (p *Published) TrackLog(mark func() LogMark) {
	p.fileMu.Lock()
	defer p.fileMu.Unlock()
	p.mark = mark
}

// Load reads the record at path. Callers treat an unreadable record like a missing one: the file is
// not synced after each write, so it may contain anything after a power failure.
func (p *Published) Load(path string) error {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := checkRecord(path, data); err != nil {
		return err
	}
	var n publishedContent
	verified, err := decodeRecord(data, &n)
	if err != nil {
		return fmt.Errorf("%s is not a valid record: %w", path, jsonerr.Plain(err))
	}
	if !verified {
		n.Log = LogMark{}
	}
	p.now, p.written = n.Position, n
	return nil
}

// Save writes the record if it has changed. With sync it is on disk when Save returns.
func (p *Published) Save(path string, sync bool) error {
	if err := p.write(path, sync); err != nil {
		return fmt.Errorf("node: record how far events were announced: %w", err)
	}
	return nil
}

func (p *Published) write(path string, sync bool) error {
	p.fileMu.Lock()
	defer p.fileMu.Unlock()
	n := p.written
	n.Position, _ = p.Get()
	if p.mark != nil {
		n.Log = p.mark()
	}
	if n.Position == p.written.Position {
		if n != p.written && p.replace(path, n, sync) == nil { // on a full disk, the older mark will do
			return nil
		}
		if !sync || p.written == (publishedContent{}) {
			return nil
		}
		// Unlike a rewrite, a sync needs no free space. However, an operator may have removed the
		// file.
		if err := syncFile(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return p.replace(path, n, sync)
}

func (p *Published) replace(path string, n publishedContent, sync bool) error {
	data, err := encodeRecord(n)
	if err != nil {
		return err
	}
	if err := replaceFile(path, data, sync); err != nil {
		return err
	}
	p.written = n
	return nil
}
