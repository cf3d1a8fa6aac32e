package storage_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

var (
	damageCases = flag.Int("damage.cases", longtest.Pick(48, 144), "number of cases in TestAnyDamageToAnyFile")
	damageSeed  = flag.Uint64("damage.seed", 1, "seed of TestAnyDamageToAnyFile")
)

// fileFaults are what a disk can do to a file, at an offset.
var fileFaults = []struct {
	name string
	do   func(files clustertest.Image, name string, at, bit int)
}{
	{"flipped", func(files clustertest.Image, name string, at, bit int) { files[name][at] ^= 1 << bit }},
	{"zeroed", func(files clustertest.Image, name string, at, _ int) {
		clear(files[name][at&^511 : min(at&^511+512, len(files[name]))])
	}},
	{"truncated", func(files clustertest.Image, name string, at, _ int) { files[name] = files[name][:at] }},
	{"removed", func(files clustertest.Image, name string, _, _ int) { delete(files, name) }},
}

// written holds the revision of each key that a test has put.
type written map[string]uint64

func valueOf(key string) string { return "value of " + key + ";" }

// put writes count keys under a prefix.
func (w written) put(t *testing.T, n *node.Node, prefix string, count int) {
	t.Helper()
	for i := range count {
		key := fmt.Sprintf("%s.%d", prefix, i)
		w[key] = clustertest.Put(t, n, key, valueOf(key))
	}
}

// wantAt checks a node's own state.
func (w written) wantAt(t *testing.T, n *node.Node) {
	t.Helper()
	last := slices.Max(slices.Collect(maps.Values(w)))
	wait.Eventually(t, n.ID()+" has applied every write", func() bool { return n.Revision() >= last })
	w.wantIn(t, clustertest.Inside(n).Machine.Backup(), last)
}

// wantIn checks that a state holds exactly the writes up to a revision.
func (w written) wantIn(t *testing.T, b *fsm.Backup, revision uint64) {
	t.Helper()
	got, want := written{}, maps.Clone(w)
	maps.DeleteFunc(want, func(_ string, r uint64) bool { return r > revision })
	for e := range b.List(clustertest.FilterOf(t, "*.*")).Entries() {
		if got[e.Key] = e.Revision; string(e.Value) != valueOf(e.Key) {
			t.Errorf("%s = %q, want %q", e.Key, e.Value, valueOf(e.Key))
		}
	}
	if !maps.Equal(got, want) {
		t.Errorf("keys and revisions = %v, want %v", got, want)
	}
}

// wantBackup checks that a backup of a directory is either complete, or an earlier state that is
// reported as such.
func (w written) wantBackup(t *testing.T, dir string) (keys int, complete bool) {
	t.Helper()
	var out bytes.Buffer
	info, err := node.BackupDir(wait.Bounded(t), dir, t.TempDir()+"/.", &out) // not a clean path, like the command's "."
	if err != nil && strings.Contains(err.Error(), ".watchcast-") {
		t.Errorf("the error refers to the temporary copy: %v", err)
	}
	if err != nil && !errors.Is(err, node.ErrCorrupt) || err == nil && int(info.Keys) != len(w) {
		t.Fatalf("the backup has %d of %d keys, with error %v; want all keys or ErrCorrupt", info.Keys, len(w), err)
	}
	b, unreadable := fsm.ReadBackup(&out)
	if unreadable != nil {
		t.Fatalf("nothing was saved (%v): %v", err, unreadable)
	}
	w.wantIn(t, b, info.Revision)
	return int(info.Keys), err == nil
}

// stoppedMember returns a cleanly stopped sole voter. It wrote 20 keys each under old, covered and
// new, with snapshots in between. Its log starts with the covered keys.
func stoppedMember(t *testing.T) (node.Config, clustertest.Image, written) {
	t.Helper()
	config, keys := clustertest.Single(t), written{}
	config.Raft = freeport.Address(t)
	n := clustertest.StartReady(t, config)
	for _, prefix := range []string{"old", "covered"} {
		keys.put(t, n, prefix, 20)
		if err := clustertest.Inside(n).Consensus.Compact(19); err != nil {
			t.Fatal(err)
		}
	}
	keys.put(t, n, "new", 20)
	clustertest.Stop(t, n)
	return config, clustertest.ReadImage(t, config.DataDir), keys
}

// filesOf returns the sorted names that have a suffix.
func filesOf(files clustertest.Image, suffix string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool { return !strings.HasSuffix(name, suffix) })
}

// TestAnyDamageToAnyFile damages one file of a cleanly stopped node. The node either has the right
// data, or refuses to start, names the file and changes nothing. Either way, a backup saves a
// consistent state.
func TestAnyDamageToAnyFile(t *testing.T) {
	longtest.SkipRace(t, "starts hundreds of nodes")
	t.Parallel()
	config, whole, keys := stoppedMember(t)
	kinds := []string{".wal", "wal-meta.db", "state.bin", "meta.json", "announced", "identity"}
	for i := range *damageCases {
		random := rand.New(rand.NewPCG(*damageSeed, uint64(i)))
		names, fault := filesOf(whole, kinds[i%len(kinds)]), fileFaults[i/len(kinds)%len(fileFaults)]
		name := names[random.IntN(len(names))]
		at := random.IntN(len(whole[name]))
		for !slices.ContainsFunc(whole[name][max(at-7, 0):at+1], func(b byte) bool { return b != 0 }) { // skip unused space
			at = random.IntN(len(whole[name]))
		}
		t.Run(fmt.Sprintf("seed %d case %d %s %s at %d", *damageSeed, i, path.Base(name), fault.name, at), func(t *testing.T) {
			config.DataDir, config.Logger = t.TempDir(), wait.Logger(t)
			damaged := whole.Clone()
			fault.do(damaged, name, at, random.IntN(8))
			damaged.Write(t, config.DataDir)
			keys.wantBackup(t, config.DataDir)
			n, err := node.Start(wait.Bounded(t), config)
			if err != nil {
				if name == "announced" {
					t.Fatalf("the record prevented the start: %v", err)
				}
				named, except := path.Base(name), ""
				if strings.HasPrefix(name, "snapshots/") {
					named, except = path.Base(path.Dir(name)), rewritten
				}
				errstest.OneLine(t, err, node.ErrCorrupt, config.DataDir, named)
				damaged.WantUnchanged(t, config.DataDir, except)
				return
			}
			defer clustertest.Stop(t, n)
			clustertest.WaitReady(t, n)
			more := maps.Clone(keys)
			more.put(t, n, "later", 1)
			more.wantAt(t, n)
		})
	}
}

// TestEachKindOfDamage pins which damage stops a node, and how much a backup then saves.
func TestEachKindOfDamage(t *testing.T) {
	t.Parallel()
	config, whole, keys := stoppedMember(t)
	const log = clustertest.SegmentFile
	at := func(key string) int { return bytes.Index(whole[log], []byte(valueOf(key))) }
	newest := path.Dir(filesOf(whole, "state.bin")[1])
	replace := func(name, old, with string) func(clustertest.Image) {
		return func(f clustertest.Image) { f[name] = bytes.ReplaceAll(f[name], []byte(old), []byte(with)) }
	}
	for _, c := range []struct {
		name   string
		damage func(clustertest.Image)
		starts bool
		saved  int
	}{
		{"header", func(f clustertest.Image) { clear(f[log][:512]) }, true, 60},
		{"compacted entries", func(f clustertest.Image) { clear(f[log][at("old.3"):at("old.9")]) }, true, 60},
		{"covered entries", func(f clustertest.Image) { clear(f[log][at("covered.3"):at("covered.9")]) }, true, 60},
		{"last covered entry", func(f clustertest.Image) { f[log][at("covered.19")] ^= 1 }, true, 60},
		{"published revision", replace("announced", `"revision":`, `"revision":9`), true, 60},
		{"mark", replace("announced", `"last":`, `"last":9`), true, 60},
		{"first needed entry", func(f clustertest.Image) { f[log][at("new.0")] ^= 1 }, false, 40},
		{"last entry", func(f clustertest.Image) { f[log][at("new.19")] ^= 1 }, false, 59},
		{"truncated", func(f clustertest.Image) { f[log] = f[log][:at("new.5")] }, false, 45},
		{"entry and record", func(f clustertest.Image) { f[log][at("new.5")] ^= 1; delete(f, "announced") }, false, 45},
		{"truncated, and no identity", func(f clustertest.Image) { f[log] = f[log][:at("new.5")]; delete(f, "identity") }, false, 45},
		{"no metadata", func(f clustertest.Image) { delete(f, clustertest.MetaFile) }, false, 60},
		{"vote", replace(clustertest.MetaFile, "LastVoteTerm", "LastVoteTero"), false, 60},
		{"membership", replace(newest+"/meta.json", `"Suffrage":0`, `"Suffrage":1`), false, 60},
		{"newest snapshot", func(f clustertest.Image) { f[newest+"/state.bin"][99] ^= 1 }, false, 60},
		{"covered entry and its snapshot", func(f clustertest.Image) {
			f[newest+"/state.bin"][99] ^= 1
			f[log][at("covered.5")] ^= 1
		}, false, 25},
	} {
		t.Run(c.name, func(t *testing.T) {
			config.DataDir, config.Logger = t.TempDir(), wait.Logger(t)
			damaged, keys := whole.Clone(), maps.Clone(keys)
			c.damage(damaged)
			damaged.Write(t, config.DataDir)
			if saved, complete := keys.wantBackup(t, config.DataDir); saved != c.saved || complete != c.starts {
				t.Errorf("the backup has %d keys, complete: %v; want %d, %v", saved, complete, c.saved, c.starts)
			}
			for _, prefix := range []string{"first", "second"} {
				if !c.starts {
					_, err := node.Start(wait.Bounded(t), config)
					errstest.OneLine(t, err, node.ErrCorrupt, "have a quorum", "watchcast remove", "backup --data", "--from-backup")
					continue
				}
				n := clustertest.StartReady(t, config)
				keys.put(t, n, prefix, 1)
				keys.wantAt(t, n)
				clustertest.Stop(t, n)
			}
		})
	}
}

// TestMarkOfADeletedLogIsIgnored: an operator deletes everything but the record. A failed start may
// then create an empty log.
func TestMarkOfADeletedLogIsIgnored(t *testing.T) {
	t.Parallel()
	config, whole, _ := stoppedMember(t)
	config.DataDir = t.TempDir()
	clustertest.Image{"announced": whole["announced"]}.Write(t, config.DataDir)
	taken, err := net.Listen("tcp", config.Raft)
	if err != nil {
		t.Fatal(err)
	}
	_, err = node.Start(wait.Bounded(t), config)
	taken.Close()
	if err == nil || errors.Is(err, node.ErrCorrupt) {
		t.Fatalf("error = %v, want one about the address", err)
	}
	clustertest.StartReady(t, config)
}

// flipInLog changes one bit of a text in a node's log, which may be open. The node's next read
// of that entry goes to the file.
func flipInLog(t *testing.T, n *node.Node, text string) {
	t.Helper()
	file, err := os.OpenFile(filepath.Join(clustertest.ConfigOf(n).DataDir, clustertest.SegmentFile), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	head := make([]byte, 1<<20)
	if _, err := file.ReadAt(head, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := file.WriteAt([]byte{text[0] ^ 1}, int64(bytes.Index(head, []byte(text)))); err != nil {
		t.Fatal(err)
	}
	clustertest.Inside(n).Consensus.Store.DropCache()
}

// TestLeaderPassesOnNoCorruptEntry: an entry goes bad on a running leader before a follower has it.
// The leader sends a snapshot if it has one, and otherwise stops. The follower gets the right value
// either way.
func TestLeaderPassesOnNoCorruptEntry(t *testing.T) {
	t.Parallel()
	for _, size := range []int{8 << 10, 100 << 10} { // Raft reads the first itself, but not the second
		for _, covered := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d bytes, covered %v", size, covered), func(t *testing.T) {
				t.Parallel()
				log := &clustertest.Log{}
				leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.NoWaitForRecord, clustertest.ShortElectionTimeout, func(c *node.Config) {
					c.Logger = slog.New(slog.NewTextHandler(log, nil))
				}))
				clustertest.Stop(t, others[0])
				value := "limit=1000" + strings.Repeat(" ", size)
				clustertest.Put(t, leader, "k", value)
				clustertest.Put(t, leader, "next", strings.Repeat("x", 200<<10))
				last := clustertest.Put(t, leader, "last", strings.Repeat("x", 8<<10))
				if covered {
					if err := clustertest.Inside(leader).Consensus.Compact(1000); err != nil {
						t.Fatal(err)
					}
				}
				flipInLog(t, leader, "1000    ")
				// The log caches the last 64 KiB that it has read. If a failed replication attempt
				// has left the intact entry there, reading a distant entry evicts it.
				if err := clustertest.Inside(leader).Consensus.Store.Log.GetLog(last, new(raft.Log)); err != nil && leader.Err() == nil {
					t.Fatal(err)
				}
				lagging := clustertest.Restart(t, others[0])
				if !covered {
					wait.Eventually(t, "the leader stops", func() bool { return leader.Err() != nil })
					errstest.OneLine(t, leader.Err(), node.ErrCorrupt, path.Base(clustertest.SegmentFile), "watchcast remove")
				}
				wait.Eventually(t, "the follower catches up", func() bool { return lagging.Revision() >= last })
				clustertest.WantEntry(t, lagging, "k", value)
				if lines := log.Lines("a snapshot covers them"); covered && (leader.Err() != nil || len(lines) != 1) {
					t.Errorf("the leader's error is %v, and it logged %q; want no error and one line", leader.Err(), lines)
				}
				if covered {
					wantDamagedLog(t, leader, 1)
					wantDamagedLog(t, lagging, 0)
				}
			})
		}
	}
}

// TestSoleVoterSavesACorruptEntry: an entry goes bad on the only voter, which reads it for a
// joining node. If it stopped, it would lose that write and all later ones, so it takes a snapshot
// and sends that.
func TestSoleVoterSavesACorruptEntry(t *testing.T) {
	t.Parallel()
	for _, size := range []int{8 << 10, 100 << 10} { // as in TestLeaderPassesOnNoCorruptEntry
		for _, olderSnapshot := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d bytes, older snapshot %v", size, olderSnapshot), func(t *testing.T) {
				t.Parallel()
				log := &clustertest.Log{}
				sole := clustertest.StartSeed(t, clustertest.WithHTTP, clustertest.NoWaitForRecord, func(c *node.Config) {
					c.Logger = slog.New(slog.NewTextHandler(log, nil))
				})
				if olderSnapshot {
					if err := clustertest.Inside(sole).Consensus.Compact(1000); err != nil {
						t.Fatal(err)
					}
				}
				value := "limit=1000" + strings.Repeat(" ", size)
				clustertest.Put(t, sole, "k", value)
				last := clustertest.Put(t, sole, "next", strings.Repeat("x", 200<<10))
				flipInLog(t, sole, "1000    ")
				joined := clustertest.Join(t, clustertest.JoinConfig(t, sole, "n2"))
				wait.Eventually(t, "the new node catches up", func() bool { return joined.Revision() >= last || sole.Err() != nil })
				if lines := log.Lines("no other voter has a copy"); sole.Err() != nil || len(lines) != 1 || len(log.Lines("snapshot is corrupt")) > 0 {
					t.Fatalf("the voter's error is %v, and it logged %q; want no error and one line about the entry", sole.Err(), lines)
				}
				clustertest.WantEntry(t, joined, "k", value)
				wantDamagedLog(t, sole, 1)
				clustertest.Stop(t, sole)
				restarted := clustertest.Restart(t, sole)
				wait.Eventually(t, "the restarted voter has every write", func() bool { return restarted.Revision() >= last })
				clustertest.WantEntry(t, restarted, "k", value)
			})
		}
	}
}

// TestCorruptEntryIsNotApplied: an entry goes bad while a restarted node waits for a leader. The
// node stops without a panic, and applies nothing from that entry on.
func TestCorruptEntryIsNotApplied(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.ShortElectionTimeout)
	bad := clustertest.PutAtLeader(t, nodes, "k", "limit=1000")
	clustertest.PutAtLeader(t, nodes, "next", strings.Repeat("x", 200<<10))
	last := clustertest.PutAtLeader(t, nodes, "last", "v")
	for _, n := range nodes {
		wait.Eventually(t, "every node has the writes", func() bool { return n.Revision() >= last })
	}
	for _, n := range nodes {
		clustertest.Stop(t, n)
	}
	n := clustertest.Restart(t, nodes[0])
	flipInLog(t, n, "limit=1000")
	healthy := []*node.Node{clustertest.Restart(t, nodes[1]), clustertest.Restart(t, nodes[2])}
	wait.Eventually(t, "the node stops", func() bool { return n.Err() != nil })
	errstest.OneLine(t, n.Err(), node.ErrCorrupt, path.Base(clustertest.SegmentFile))
	clustertest.WantValue(t, clustertest.AwaitLeader(t, healthy), "k", "limit=1000", bad)
	if got := n.Revision(); got >= bad {
		t.Errorf("the node applied revision %d, although entry %d is corrupt", got, bad)
	}
}

// TestBackupOfATruncatedLogWithoutAMark: in the directory of an older release, the published
// revision reveals the loss.
func TestBackupOfATruncatedLogWithoutAMark(t *testing.T) {
	t.Parallel()
	_, files, keys := stoppedMember(t)
	cluster := regexp.MustCompile(`"cluster":".*?"`).Find(files["identity"])
	files["announced"] = fmt.Appendf(nil, `{%s,"term":2,"revision":%d}`, cluster, keys["new.19"])
	files[clustertest.SegmentFile], _, _ = bytes.Cut(files[clustertest.SegmentFile], []byte(valueOf("new.0")))
	dir := t.TempDir()
	files.Write(t, dir)
	if saved, complete := keys.wantBackup(t, dir); saved != 40 || complete {
		t.Errorf("the backup has %d keys, complete: %v; want 40, false", saved, complete)
	}
}

// TestBackupCountsTheEntriesThatItOmits: the operator must not give up a directory that still holds
// later writes.
func TestBackupCountsTheEntriesThatItOmits(t *testing.T) {
	t.Parallel()
	_, whole, keys := stoppedMember(t)
	for _, key := range []string{"new.0", "new.12", "new.19"} {
		dir, files := t.TempDir(), whole.Clone()
		log := files[clustertest.SegmentFile]
		log[bytes.Index(log, []byte(valueOf(key)))] ^= 1
		files.Write(t, dir)
		info, err := node.BackupDir(wait.Bounded(t), dir, t.TempDir(), new(bytes.Buffer))
		if info.Revision >= keys[key] {
			t.Errorf("the backup has revision %d, although entry %d is corrupt", info.Revision, keys[key])
		}
		if later := keys["new.19"] - keys[key]; later > 0 {
			errstest.OneLine(t, err, node.ErrCorrupt, fmt.Sprintf("after the damage (%d)", later), "keep "+dir)
		} else if !errors.Is(err, node.ErrCorrupt) || strings.Contains(err.Error(), "after the damage") {
			t.Errorf("with a corrupt last entry, error = %v; want ErrCorrupt without later entries", err)
		}
	}
}

// TestCoveredCorruptionIsReported: the node starts, but its disk may be failing, and an older
// release may have applied the corrupt entry before it took the snapshot.
func TestCoveredCorruptionIsReported(t *testing.T) {
	t.Parallel()
	config, whole, _ := stoppedMember(t)
	clustertest.WithHTTP(&config)
	for _, key := range []string{"old.3", "covered.3"} { // compacted, and still in the log
		t.Run(key, func(t *testing.T) {
			log, files := &clustertest.Log{}, whole.Clone()
			config.DataDir, config.Logger = t.TempDir(), slog.New(slog.NewTextHandler(log, nil))
			segment := files[clustertest.SegmentFile]
			segment[bytes.Index(segment, []byte(valueOf(key)))] ^= 1
			files.Write(t, config.DataDir)
			n := clustertest.StartReady(t, config)
			lines := log.Lines("a snapshot covers them")
			if len(lines) != 1 || !strings.Contains(lines[0], "watchcast compare") || strings.Contains(lines[0], "nothing is lost") {
				t.Errorf("the node logged %q; want one line that points to compare", lines)
			}
			wantDamagedLog(t, n, 1)
			clustertest.Stop(t, n)
			wantDamagedLog(t, clustertest.StartReady(t, config), 0) // the first start dropped the entry
		})
	}
}

func wantDamagedLog(t *testing.T, n *node.Node, want float64) {
	t.Helper()
	if got := clustertest.Metric(t, n, `watchcast_damaged_log{.*}`); got != want {
		t.Errorf("watchcast_damaged_log of %s = %v, want %v", n.ID(), got, want)
	}
}

// TestCrashInTheFirstStart: Raft creates a test file among the snapshots before the log exists.
// Neither that file nor the lost+found of a separate volume shows that a log was lost.
func TestCrashInTheFirstStart(t *testing.T) {
	t.Parallel()
	for _, left := range []string{"snapshots/permTest", "snapshots/lost+found/#12"} {
		config := clustertest.Single(t)
		clustertest.Image{left: nil}.Write(t, config.DataDir)
		clustertest.StartReady(t, config)
	}
}

// TestBackupOfAFormerMemberWithoutAMark: a node of an older release has left a cluster of two. Its
// log ends with the other node as the sole member, and it has heard of that node's later changes.
func TestBackupOfAFormerMemberWithoutAMark(t *testing.T) {
	t.Parallel()
	left, keys := clustertest.StartSeed(t), written{}
	clustertest.Join(t, clustertest.JoinConfig(t, left, "n2"))
	clustertest.AwaitMember(t, left, "n2", true)
	keys.put(t, left, "key", 3)
	if err := clustertest.Inside(left).Consensus.Raft.RemoveServer(clustertest.RaftID(left), 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, left)
	config := clustertest.ConfigOf(left)
	cluster := regexp.MustCompile(`"cluster":".*?"`).Find(clustertest.ReadImage(t, config.DataDir)["identity"])
	clustertest.SetRecord(t, config, fmt.Sprintf(`{%s,"term":9,"revision":1000}`, cluster))
	if saved, complete := keys.wantBackup(t, config.DataDir); saved != 3 || !complete {
		t.Errorf("the backup has %d keys, complete: %v; want 3, true", saved, complete)
	}
}

// TestBackupOfALogTruncatedBeforeItsNodeJoined: such a log also lists another node as the sole
// member, but it has lost acknowledged writes. In a directory of release 0.7, only the published
// revision shows that.
func TestBackupOfALogTruncatedBeforeItsNodeJoined(t *testing.T) {
	t.Parallel()
	seed, keys := clustertest.StartSeed(t), written{}
	keys.put(t, seed, "key", 3)
	joined := clustertest.Join(t, clustertest.JoinConfig(t, seed, "n2"))
	clustertest.AwaitMember(t, seed, "n2", true)
	keys.wantAt(t, joined)
	clustertest.Stop(t, joined)
	config := clustertest.ConfigOf(joined)
	log, err := wal.Open(filepath.Join(config.DataDir, "raft"))
	if err != nil {
		t.Fatal(err)
	}
	last, err := log.LastIndex()
	if err := errors.Join(err, log.DeleteRange(keys["key.2"], last), log.Close()); err != nil {
		t.Fatal(err)
	}
	cluster := regexp.MustCompile(`"cluster":".*?"`).Find(clustertest.ReadImage(t, config.DataDir)["identity"])
	clustertest.SetRecord(t, config, fmt.Sprintf(`{%s,"term":2,"revision":%d}`, cluster, keys["key.2"]))
	if saved, complete := keys.wantBackup(t, config.DataDir); saved != 2 || complete {
		t.Errorf("the backup has %d keys, complete: %v; want 2, false", saved, complete)
	}
}
