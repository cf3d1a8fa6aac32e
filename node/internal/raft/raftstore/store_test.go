package raftstore

import (
	"io"
	"strings"
	"testing"
)

// TestLastEntryOfEmptyLog: LastEntry returns no error if a snapshot has replaced the whole log. A
// node without a leader relies on that to export its state.
func TestLastEntryOfEmptyLog(t *testing.T) {
	t.Parallel()
	s, err := Open(nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	if l, err := s.LastEntry(); err != nil || l.Index != 0 {
		t.Errorf("entry %d, %v; want none", l.Index, err)
	}
}

// TestLoadingReportsProgress: a node that is restoring a snapshot reports how much it has read.
func TestLoadingReportsProgress(t *testing.T) {
	t.Parallel()
	const mb = 1 << 20
	l := &loading{ctx: t.Context(), last: 7}
	in := l.Snapshot(io.NopCloser(strings.NewReader(strings.Repeat("s", 3*mb))), 3*mb)
	for _, want := range []string{"restoring its snapshot, 2 of 3 MB", "reading its log, entry 0 of 7"} {
		if _, err := io.CopyN(io.Discard, in, 2*mb); err != nil && err != io.EOF {
			t.Fatal(err)
		}
		if got := l.String(); got != want {
			t.Errorf("progress is %q; want %q", got, want)
		}
	}
}
