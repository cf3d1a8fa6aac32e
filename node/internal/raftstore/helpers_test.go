package raftstore

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/walfiles"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func entry(index uint64, size int) *raft.Log {
	return &raft.Log{Index: index, Term: 1, Data: []byte(strings.Repeat(fmt.Sprint(index%10), size))}
}

// openSegments opens an intact log whose segments have about size bytes.
func openSegments(dir string, files types.VFS, size int, noSegment func(error)) (walfiles.Log, error) {
	found, err := walfiles.Verify(dir, datadir.LogMark{})
	if err != nil {
		return nil, err
	}
	if found.Damage != nil {
		return nil, found.Damage
	}
	return found.Open(files, size, hclog.NewNullLogger(), noSegment)
}
