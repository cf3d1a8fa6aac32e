package mirror

import (
	"bytes"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

const golden = "testdata/format1.json" // also read by the Python and JavaScript tests; never edit it

// open returns the file at path, its state, and its log, which may be read after Close.
func open(t *testing.T, path string) (*File, *Snapshot, *bytes.Buffer) {
	log := new(bytes.Buffer)
	f, s := OpenFile(path, One("app.>"), slog.New(slog.NewTextHandler(log, nil)))
	t.Cleanup(f.Close)
	return f, s, log
}

func stateAt(revision uint64, keys ...string) *fanout.State {
	var puts []*fanout.Event
	for _, key := range keys {
		puts = append(puts, &fanout.Event{Op: fanout.Put, Key: key, Value: fmt.Append(nil, revision), Revision: revision})
	}
	return One("app.>").State(revision, puts)
}

func wantRevision(t *testing.T, path string, want uint64) {
	t.Helper()
	f, s, log := open(t, path)
	f.Close()
	if s == nil || s.Revision() != want {
		t.Fatalf("the file holds %v, want revision %d; log: %s", s, want, log)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestFormat1: a cache file in the format that the releases wrote still opens.
func TestFormat1(t *testing.T) {
	_, s, log := open(t, golden)
	if s == nil {
		t.Fatalf("the file was ignored: %s", log)
	}
	got := make(map[string]string)
	for e := range s.All() {
		got[e.Key] = fmt.Sprintf("%d %s", e.Revision, e.Value)
	}
	want := map[string]string{
		"app.a b%": "3 escaped key", "app.color": "7 blue", "app.empty": "8 ", "app.größe": "811 <\"é\"> 🙂\n",
		"app.icon": "9 \x89PNG\r\n\x1a\n", "app.workers": "10 4",
	}
	if !maps.Equal(got, want) {
		t.Errorf("got the keys %q, want %q", got, want)
	}
	file, err := os.ReadFile(golden)
	must(t, err)
	file = bytes.Replace(file, []byte(`"keys"`), []byte(`"forms":true,"keys"`), 1)
	if again, err := encode(One("app.>"), s, nil, s.Saved); err != nil || !bytes.Equal(again, file) {
		t.Errorf("the state is written as %s, %v; want %s", again, err, file)
	}
}

func TestFileKeepsForms(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	zip := &fanout.Event{Op: fanout.Put, Key: "app.a.b", Value: []byte("80"), Revision: 7, Form: form.Form{Type: form.String, Spelling: form.InnerDot(1)}}
	f, _, _ := open(t, path)
	f.Save(One("app.>").State(7, []*fanout.Event{zip}), "cluster1")
	wait.Eventually(t, "the file holds the key with its form", func() bool {
		s, _, err := (&File{path: path, scope: One("app.>")}).read()
		return err == nil && s.Entry(zip.Key).Form == zip.Form
	})
}

func TestUnusableFileIsIgnoredAndReplaced(t *testing.T) {
	file, err := os.ReadFile(golden)
	must(t, err)
	edit := func(old, new string) string { return strings.Replace(string(file), old, new, 1) }
	for _, c := range []struct{ content, warning string }{
		{"", "corrupt"},
		{"null", "needs the fields"},
		{string(file[:len(file)/2]), "corrupt"},
		{edit(`"keys"`, `"entries"`), "needs the fields"},
		{edit(`"format":1`, `"format":2`), "format 2"},
		{`{"keys":{},"format":2}`, "format 2"},
		{edit(`app.>`, `db.>`), "for the pattern"},
		{edit(`app.color`, `db.color`), "does not match"},
		{edit(`app.color`, `app.empty`), "twice"},
		{edit(`"value":"blue",`, ``), "either value or base64"},
		{edit(`"blue"`, `4`), "corrupt"},
		{edit(`blue`, "bl\xffe"), "UTF-8"},
		{edit(`blue`, `\ud83d`), "surrogate"},
		{edit(`iVBOR`, `!`), "corrupt"},
	} {
		path := filepath.Join(t.TempDir(), "keys")
		must(t, os.WriteFile(path, []byte(c.content), 0o644))
		f, s, log := open(t, path)
		f.Save(stateAt(1, "app.a"), "c")
		f.Close()
		if s != nil || strings.Count(log.String(), "\n") != 1 || !strings.Contains(log.String(), c.warning) {
			t.Errorf("%s: got %v and the log %q, want one warning with %q", c.content, s, log, c.warning)
		}
		wantRevision(t, path, 1)
		if info, _ := os.Stat(path); info.Mode().Perm() != 0o600 {
			t.Errorf("the mode is %v, want 0600", info.Mode())
		}
	}
}

func TestOversizedAndIrregularFiles(t *testing.T) {
	dir := t.TempDir()
	large := filepath.Join(dir, "large")
	must(t, os.WriteFile(large, nil, 0o600))
	must(t, os.Truncate(large, maxBytes+1))
	if _, s, log := open(t, large); s != nil || !strings.Contains(log.String(), "larger than 256 MiB") {
		t.Errorf("got %v and the log %q", s, log)
	}
	f, s, log := open(t, dir)
	f.Save(stateAt(1), "c")
	f.Close()
	if s != nil || strings.Count(log.String(), "not a regular file") != 2 {
		t.Errorf("got %v and the log %q, want a warning each for reading and writing", s, log)
	}
}

func TestSavesAreCoalesced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		f, s, log := open(t, path)
		f.Save(stateAt(1, "app.a"), "c")
		synctest.Wait()
		f.Save(stateAt(2, "app.a"), "c")
		f.Save(stateAt(3, "app.a"), "c")
		synctest.Wait()
		wantRevision(t, path, 1)
		time.Sleep(savePause)
		synctest.Wait()
		wantRevision(t, path, 3)
		f.Save(stateAt(4), "c")
		f.Close()
		wantRevision(t, path, 4)
		if s != nil || log.Len() > 0 {
			t.Errorf("a missing file gave %v and the log %q", s, log)
		}
	})
}

func TestFailedSaveWarnsOnceAndIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "later", "keys")
		f, _, log := open(t, path)
		f.Save(stateAt(1, "app.a"), "c")
		time.Sleep(time.Minute)
		synctest.Wait()
		must(t, os.Mkdir(filepath.Dir(path), 0o700))
		time.Sleep(time.Minute)
		wantRevision(t, path, 1)
		f.Close()
		if strings.Count(log.String(), "\n") != 1 {
			t.Errorf("got the log %q, want one warning", log)
		}
	})
}

// TestWorkersLeaveTheLatestState: several workers can share a cache file.
func TestWorkersLeaveTheLatestState(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "keys")
	must(t, os.WriteFile(filepath.Join(dir, ".watchcast-tmp-killed"), nil, 0o600))
	var workers []*File
	for range 8 {
		f, _, _ := open(t, path)
		workers = append(workers, f)
	}
	workers[0].Save(stateAt(100, "app.a"), "c")
	workers[0].Close()
	var wg sync.WaitGroup
	for i, f := range workers[1:] {
		wg.Go(func() {
			f.Save(stateAt(uint64(i), "app.a"), "c")
			f.Close()
		})
	}
	wg.Wait()
	wantRevision(t, path, 100)
	if left, _ := os.ReadDir(dir); len(left) != 1 {
		t.Errorf("the directory contains %v, want only the file", left)
	}
}

func TestLowerRevisionAfterRestoreIsSaved(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	save := func(f *File, revision uint64) {
		f.Save(stateAt(revision, "app.a"), "c")
		f.Close()
		wantRevision(t, path, revision)
	}
	first, _, _ := open(t, path)
	save(first, 100)
	a, _, _ := open(t, path)
	b, _, _ := open(t, path)
	save(a, 101)
	save(b, 50)
}

func TestSymbolicLinkIsKept(t *testing.T) {
	link, target := filepath.Join(t.TempDir(), "link"), filepath.Join(t.TempDir(), "keys")
	must(t, os.WriteFile(target, nil, 0o600))
	must(t, os.Symlink(target, link))
	f, _, _ := open(t, link)
	f.Save(stateAt(1), "c")
	f.Close()
	wantRevision(t, target, 1)
}

func TestSuccessors(t *testing.T) {
	saved := &Snapshot{State: stateAt(10, "a", "b", "c"), Cluster: "5f0c2a91"}
	for _, c := range []struct {
		next           Snapshot
		later, suspect bool
	}{
		{Snapshot{State: stateAt(11), Cluster: "5f0c2a91d4e87b36"}, true, false},
		{Snapshot{State: stateAt(10), Cluster: "5f0c2a91d4e87b36"}, false, false},
		{Snapshot{State: stateAt(11), Cluster: ""}, false, false},
		{Snapshot{State: stateAt(11, "a"), Cluster: "two"}, false, true},
		{Snapshot{State: stateAt(11, "a", "b"), Cluster: "two"}, false, false},
		{Snapshot{State: stateAt(1, "x", "y", "z"), Cluster: "two"}, false, false},
	} {
		if later, err := saved.Precedes(&c.next), hooks.CheckSuccessor(saved.State, c.next.State, saved.Cluster, c.next.Cluster); later != c.later || (err != nil) != c.suspect {
			t.Errorf("%d keys at revision %d of %q: got %v and %v", c.next.Len(), c.next.Revision(), c.next.Cluster, later, err)
		}
	}
}

// A link into a volume has no target before the first save.
func TestLinkWithoutTargetIsKept(t *testing.T) {
	dir := t.TempDir()
	link := filepath.Join(dir, "link")
	must(t, os.Mkdir(filepath.Join(dir, "volume"), 0o700))
	must(t, os.Symlink(filepath.Join("volume", "keys"), link))
	f, _, _ := open(t, link)
	f.Save(stateAt(1, "app.a"), "c")
	f.Close()
	wantRevision(t, filepath.Join(dir, "volume", "keys"), 1)
	wantRevision(t, link, 1)
}

func TestAddresses(t *testing.T) {
	got := addresses([]string{
		"", "B", " tls://user:secret@b:4222/ ", "nats://token@[::1]:7", "ws://Proxy/nats/", "wss://proxy", "nats://user:bad%secret@c",
	})
	if want := []string{"nats://[::1]:7", "nats://b:4222", "nats://proxy:443", "nats://proxy:80/nats"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFileForOtherServers(t *testing.T) {
	const both = `"http://a:8080","nats://a:4222"`
	many := both
	for i := range maxServers {
		many += fmt.Sprintf(`,"nats://pod%d:4222"`, i)
	}
	for _, c := range []struct {
		name, listed, given, cluster string
		usable                       bool
		written                      string // after a save
	}{
		{"a server in common", both, "b,a", "", true, `"nats://a:4222","nats://b:4222"`},
		{"outage", both, "b", "", false, `"nats://b:4222"`},
		{"another cluster", both, "b", "other", false, `"nats://b:4222"`},
		{"the same cluster", both, "b", "c", true, both + `,"nats://b:4222"`},
		{"too many addresses", many, "b", "c", true, `"nats://b:4222"`},
		{"another protocol", `"http://a:8080"`, "b", "c", true, `"http://a:8080","nats://b:4222"`},
		{"no addresses", "", "b", "", true, `"nats://b:4222"`},
		{"embedded node", both, "", "c", true, both},
	} {
		path, log := filepath.Join(t.TempDir(), "keys"), new(bytes.Buffer)
		const file = `{"format":1,"pattern":"app.>","cluster":"c","servers":[%s],"revision":1,"saved":"2026-01-01T00:00:00Z","keys":[]}`
		must(t, os.WriteFile(path, fmt.Appendf(nil, file, c.listed), 0o600))
		f, saved := OpenFile(path, One("app.>"), slog.New(slog.NewTextHandler(log, nil)), strings.Split(c.given, ",")...)
		f.Usable(saved, c.cluster) // only this call warns
		usable := f.Usable(saved, c.cluster)
		f.Save(stateAt(2), c.cluster)
		f.Close()
		if warnings := strings.Count(log.String(), "other servers (nats://a:4222)"); usable != c.usable || (warnings == 1) == usable {
			t.Errorf("%s: Usable = %v, want %v; log: %s", c.name, usable, c.usable, log)
		}
		if data, _ := os.ReadFile(path); !strings.Contains(string(data), `"servers":[`+c.written+"]") {
			t.Errorf("%s: the file is now %s, want the servers %s", c.name, data, c.written)
		}
	}
}

func TestDeletedFileIsWrittenAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		f, _, _ := open(t, path)
		f.Save(stateAt(1, "app.a"), "c")
		synctest.Wait()
		must(t, os.Remove(path))
		time.Sleep(time.Minute)
		wantRevision(t, path, 1)
		f.Close()

		f, _, _ = open(t, path) // and never saves, as during an outage
		must(t, os.Remove(path))
		f.Close()
		wantRevision(t, path, 1)
	})
}
