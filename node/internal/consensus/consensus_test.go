package consensus

import (
	"errors"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raftstore"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// TestFailedStartShutsDownRaft: the data directory turns out to be unwritable after Raft has started. Start fails and
// shuts Raft down, so that the application can start the node again.
func TestFailedStartShutsDownRaft(t *testing.T) {
	t.Parallel()
	p, err := startedIn(t, func(dir *datadir.Dir) error {
		return os.Mkdir(dir.Identity()+".new", 0o700) // where the next version of the file is written
	})
	if !errors.Is(err, errs.ErrDataDir) {
		t.Errorf("start: %v; want %v", err, errs.ErrDataDir)
	}
	if state := p.Raft.State(); state != raft.Shutdown {
		t.Errorf("Raft state = %v, want Shutdown", state)
	}
}

// TestStartRejectsTermWithoutEntries: the node has participated in a term, but neither its log nor a snapshot contains
// an entry. It cannot know what it acknowledged, so it must not vote.
func TestStartRejectsTermWithoutEntries(t *testing.T) {
	t.Parallel()
	p, err := startedIn(t, func(dir *datadir.Dir) error {
		log, err := wal.Open(dir.Raft())
		if err != nil {
			return err
		}
		return errors.Join(log.SetUint64([]byte(raftstore.CurrentTerm), 5), log.Close())
	})
	if !errors.Is(err, errs.ErrCorrupt) || p.Raft != nil {
		t.Errorf("start: %v; want %v", err, errs.ErrCorrupt)
	}
}

// startedIn starts a node in a data directory that prepare has changed.
func startedIn(t *testing.T, prepare func(*datadir.Dir) error) (*Participant, error) {
	t.Helper()
	dir, err := datadir.Open(t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Close() })
	self, err := datadir.OpenIdentityFile(dir.Identity(), "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := prepare(dir); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	store, err := raftstore.Open(dir, RaftLogger(log), func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	auth := transport.NewPeerAuth(transport.PeerAuthOptions{
		Self: self, Recent: time.Second, Logger: log,
		Fail: func(err error) { t.Error(err) }, Closed: func(string, bool) {},
	})
	p := New(store, Options{ID: "n1", ElectionTimeout: time.Second, MaxLogBytes: MinLogBytes, Auth: auth, Logger: log})
	t.Cleanup(func() {
		if err := p.Stop(); err != nil {
			t.Error(err)
		}
	})
	return p, p.Start(wait.Bounded(t), dir, fsm.New(fsm.Options{}), silent{})
}

// silent is a Host that is never called.
type silent struct{ Host }
