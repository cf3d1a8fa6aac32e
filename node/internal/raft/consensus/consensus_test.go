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
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// TestFailedStartShutsDownRaft: the data directory turns out to be unwritable after Raft has
// started. Start fails and shuts Raft down, so that the application can start the node again.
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

// TestStartRejectsTermWithoutEntries: the node has participated in a term, but neither its log nor
// a snapshot contains an entry. It cannot know what it acknowledged, so it must not vote.
func TestStartRejectsTermWithoutEntries(t *testing.T) {
	t.Parallel()
	p, err := startedIn(t, func(dir *datadir.Dir) error { return storeTerm(dir, 5) })
	if !errors.Is(err, errs.ErrCorrupt) || p.Raft != nil {
		t.Errorf("start: %v; want %v", err, errs.ErrCorrupt)
	}
}

// startedIn starts a node in a data directory that prepare has changed.
func startedIn(t *testing.T, prepare func(*datadir.Dir) error, adjust ...func(*Options)) (*Participant, error) {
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
	options := Options{ID: "n1", ElectionTimeout: time.Second, MaxLogBytes: MinLogBytes, Auth: auth, Logger: log}
	for _, change := range adjust {
		change(&options)
	}
	p := New(store, options)
	t.Cleanup(func() {
		if err := p.Stop(); err != nil {
			t.Error(err)
		}
	})
	return p, p.Start(wait.Bounded(t), dir, fsm.New(fsm.Options{}), new(recordingHost))
}

// amongPeers lets a node be one of [fourMembers]. It never dials the others.
func amongPeers(o *Options) {
	o.Listen, o.Budget, o.ElectionTimeout = "127.0.0.1:0", transport.Budget{Strangers: 16}, time.Hour
}

// TestOnlyANewNodeBootstraps: any other node would start a second cluster.
func TestOnlyANewNodeBootstraps(t *testing.T) {
	t.Parallel()
	empty := func(*datadir.Dir) error { return nil }
	inTerm := func(term uint64) func(*datadir.Dir) error {
		return func(dir *datadir.Dir) error { return storeTerm(dir, term) }
	}
	midJoin := func(dir *datadir.Dir) error { return errors.Join(storeTerm(dir, 5), dir.BeginJoin()) }
	for name, c := range map[string]struct {
		prepare                func(*datadir.Dir) error
		join, wait, bootstraps bool
		err                    error
	}{
		"new":                             {prepare: empty, bootstraps: true},
		"interrupted bootstrap":           {prepare: inTerm(1), bootstraps: true},
		"waiting for the initial members": {prepare: empty, wait: true},
		"joining":                         {prepare: empty, join: true},
		"interrupted join":                {prepare: midJoin, join: true},
		"interrupted join, without Join":  {prepare: (*datadir.Dir).BeginJoin, err: errs.ErrDataDir},
		"lost log, with Join":             {prepare: inTerm(5), join: true, err: errs.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			p, err := startedIn(t, c.prepare, func(o *Options) { o.Join, o.Wait = c.join, c.wait })
			var bootstrapped, recorded bool
			if err == nil {
				bootstrapped, recorded = p.LastIndex() > 0, p.Auth.Self.InitialMembers() != nil
				must(t, p.Shutdown())
			}
			if !errors.Is(err, c.err) || bootstrapped != c.bootstraps || recorded != c.bootstraps {
				t.Errorf("Start = %v, bootstrapped: %v, recorded that: %v; want %v, and %v for both", err, bootstrapped, recorded, c.err, c.bootstraps)
			}
		})
	}
}

// TestRestartKeepsTheVotersIdentity: a node whose identity file was lost takes its directory's ID
// from the log. Like any restarted member, it keeps its term, and starts unchecked.
func TestRestartKeepsTheVotersIdentity(t *testing.T) {
	t.Parallel()
	p, err := startedIn(t, func(dir *datadir.Dir) error {
		log, err := wal.Open(dir.Raft())
		must(t, err)
		members := &raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(fourMembers)}
		return errors.Join(log.StoreLog(members), log.Close(), storeTerm(dir, 1))
	}, amongPeers)
	must(t, err)
	must(t, p.Auth.Self.Recover("another")) // has no effect once the node has participated
	if got, want := p.Witness(), (Witness{"d1", 1}); got != want || !p.ClusterCheckPending() {
		t.Errorf("the term and directory are %q, and ClusterCheckPending = %v; want %q and true", got, p.ClusterCheckPending(), want)
	}
	if p.filter.raft.Load() != p.Raft {
		t.Error("the filter cannot see Raft's state, so it would skip its checks")
	}
	must(t, p.Shutdown())
}

func storeTerm(dir *datadir.Dir, term uint64) error {
	log, err := wal.Open(dir.Raft())
	if err != nil {
		return err
	}
	return errors.Join(log.SetUint64([]byte(raftstore.CurrentTerm), term), log.Close())
}
