package client

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/node"
)

// running is a command that runs until stop.
type running struct {
	t      *testing.T
	stdout *syncBuffer
	stderr *syncBuffer
	code   chan int
	cancel context.CancelFunc
}

func startSync(t *testing.T, url string, args ...string) *running {
	t.Helper()
	return start(t, Sync, url, args...)
}

func start(t *testing.T, command func(context.Context, []string, io.Writer, io.Writer) int, url string, args ...string) *running {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	s := &running{t: t, stdout: &syncBuffer{}, stderr: &syncBuffer{}, code: make(chan int, 1), cancel: cancel}
	go func() { s.code <- command(ctx, append([]string{"-s", url}, args...), s.stdout, s.stderr) }()
	t.Cleanup(cancel)
	return s
}

func (s *running) stop() {
	s.t.Helper()
	s.cancel()
	select {
	case code := <-s.code:
		if code != cli.OK {
			s.t.Errorf("exit code %d: %s", code, s.stderr)
		}
	case <-time.After(limit):
		s.t.Fatalf("did not end within %v: %s", limit, s.stderr)
	}
}

// until waits until a condition holds.
func (s *running) until(what string, holds func() bool) {
	s.t.Helper()
	tick, late := time.NewTicker(5*time.Millisecond), time.After(limit)
	defer tick.Stop()
	for !holds() {
		select {
		case <-tick.C:
		case <-late:
			s.t.Fatalf("not within %v: %s; on standard error: %s", limit, what, s.stderr)
		}
	}
}

func (s *running) says(text string) {
	s.t.Helper()
	s.until("it says "+text, func() bool { return strings.Contains(s.stderr.String(), text) })
}

// syncOnce runs watchcast sync --once, and returns its exit code and what it said.
func syncOnce(t *testing.T, n *node.Node, args ...string) (code int, said string) {
	t.Helper()
	var stderr bytes.Buffer
	code = Sync(t.Context(), append([]string{"-s", n.NATSURL(), "--once"}, args...), io.Discard, &stderr)
	return code, stderr.String()
}

func mustSync(t *testing.T, n *node.Node, args ...string) {
	t.Helper()
	if code, said := syncOnce(t, n, args...); code != cli.OK {
		t.Fatalf("exit code %d: %s", code, said)
	}
}

func remove(t *testing.T, n *node.Node, key string) {
	t.Helper()
	if _, err := n.Delete(t.Context(), key); err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func text(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return string(data)
}

// TestSyncReplacesWhole: a file is replaced by another one, which has its mode, and only if the content changes. A link
// stays. New files are for their owner only.
func TestSyncReplacesWhole(t *testing.T) {
	t.Parallel()
	n, dir := startNode(t), t.TempDir()
	file, link := filepath.Join(dir, "app.env"), filepath.Join(dir, "link.env")
	stat := func() fs.FileInfo {
		t.Helper()
		info, err := os.Stat(file)
		if err != nil {
			t.Fatal(err)
		}
		return info
	}
	put(t, n, "app.db.host", "it's $HOME")
	mustSync(t, n, "app.>", file)
	first := stat()
	if first.Mode() != 0o600 || !strings.Contains(text(file), `DB_HOST="it's \$HOME"`) {
		t.Errorf("the new file has mode %v and %s", first.Mode(), text(file))
	}
	if err := os.Chmod(file, 0o640); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(file, link); err != nil {
		t.Fatal(err)
	}
	put(t, n, "app.db.host", "it's $HOME") // the same again
	mustSync(t, n, "app.>", link)
	if !os.SameFile(first, stat()) {
		t.Error("the file was replaced without a change")
	}
	old, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	put(t, n, "app.db.host", "new")
	mustSync(t, n, "app.>", link)
	if was, err := io.ReadAll(old); err != nil || !strings.Contains(string(was), "HOME") {
		t.Errorf("a program that reads the old file gets %q, %v", was, err)
	}
	if info, err := os.Lstat(link); err != nil || info.Mode()&fs.ModeSymlink == 0 || stat().Mode() != 0o640 || !strings.Contains(text(file), "DB_HOST=new\n") {
		t.Errorf("the link is %v, %v; the file has mode %v and %s", info, err, stat().Mode(), text(file))
	}
	mustSync(t, n, "app.>", "--mode", "644", filepath.Join(dir, "app.json"))
	if info, err := os.Stat(filepath.Join(dir, "app.json")); err != nil || info.Mode() != 0o644 {
		t.Errorf("with --mode the file is %v, %v", info, err)
	}
}

// TestSyncRunsOnceForAll: 10,000 keys that change at once cause one run of the command, which sees all of them.
func TestSyncRunsOnceForAll(t *testing.T) {
	t.Parallel()
	const keys, batch = 10_000, 100
	n, dir := startNode(t), t.TempDir()
	proxy := natstest.StartProxy(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	put(t, n, "app.k", "first")
	file, runs := filepath.Join(dir, "app.properties"), filepath.Join(dir, "runs")
	s := startSync(t, proxy.URL(), "app.>", file, "--", "sh", "-c", `grep -c = "$0" >> "$1"`, file, runs)
	s.until("the first run", func() bool { return text(runs) == "1\n" })
	proxy.Refuse() // so that all come at once, however long the disk takes to write them
	for i := 0; i < keys; i += batch {
		var all []node.Op
		for k := range batch {
			all = append(all, node.OpPut(fmt.Sprint("app.", i+k), []byte("v")))
		}
		if _, err := n.Batch(t.Context(), all); err != nil {
			t.Fatal(err)
		}
	}
	proxy.Allow()
	s.until("the second run", func() bool { return strings.Count(text(runs), "\n") > 1 })
	s.stop()
	if got := text(runs); got != "1\n10001\n" {
		t.Errorf("the runs have seen %q keys", got)
	}
}

// TestSettle: changes close to each other are told once, and changes without an end from time to time.
func TestSettle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		changed, news := make(chan struct{}), make(chan struct{}, 1)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go settle(ctx, changed, time.Second, func() { wake(news) })
		for range 3 {
			changed <- struct{}{}
			time.Sleep(900 * time.Millisecond)
			if len(news) > 0 {
				t.Fatal("told before it was quiet")
			}
		}
		time.Sleep(101 * time.Millisecond)
		if len(news) != 1 {
			t.Fatal("not told when it was quiet")
		}
		<-news
		for begin := time.Now(); len(news) == 0; time.Sleep(500 * time.Millisecond) {
			if time.Since(begin) > (mostSettles+1)*time.Second {
				t.Fatal("not told while changes go on")
			}
			changed <- struct{}{}
		}
	})
}

// TestSyncCommandAgain: a command that fails runs again until it succeeds, also after a restart, though the files are
// equal then.
func TestSyncCommandAgain(t *testing.T) {
	t.Parallel()
	n, dir := startNode(t), t.TempDir()
	put(t, n, "app.a", "1")
	for _, path := range []string{dir + "/conf/", dir + "/app.json"} {
		ok, runs := path[:len(path)-1]+".ok", path[:len(path)-1]+".runs"
		args := []string{"app.>", path, "--", "sh", "-c", `echo run >> "$0"; test -e "$1"`, runs, ok}
		if code, said := syncOnce(t, n, args...); code != cli.Failed || !strings.Contains(said, "sh failed: exit status 1") {
			t.Errorf("exit code %d, said %q", code, said)
		}
		s := startSync(t, n.NATSURL(), args...)
		s.until("another two runs", func() bool { return strings.Count(text(runs), "run") > 2 })
		write(t, ok, "")
		s.until("the command has succeeded", func() bool {
			for _, mark := range []string{dir + "/conf/" + dueMark, dir + "/" + markName("app.json")} {
				if _, err := os.Stat(mark); err == nil {
					return false
				}
			}
			return true
		})
		s.says("the files are equal to the keys again, and sh has succeeded\n")
		put(t, n, "app.a", path)
		s.until("a run after a change", func() bool { return strings.Count(s.stderr.String(), "written") > 0 })
		s.stop()
		if said := s.stderr.String(); strings.Count(said, "has succeeded") != 1 {
			t.Errorf("it said %s", said)
		}
		mustSync(t, n, args...)
		before := text(runs)
		mustSync(t, n, args...)
		if text(runs) != before {
			t.Error("the command runs without a change")
		}
	}
}

// TestSyncWithoutNode: while no node answers, the files stay, and a sync that has started meanwhile works when one does.
func TestSyncWithoutNode(t *testing.T) {
	t.Parallel()
	n, dir := startNode(t), t.TempDir()
	proxy := natstest.StartProxy(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	put(t, n, "app.a", "1")
	mustSync(t, n, "app.>", dir)
	proxy.Refuse()
	var stderr bytes.Buffer
	if code := Sync(t.Context(), []string{"-s", proxy.URL(), "--wait", "50ms", "app.>", dir}, io.Discard, &stderr); code != cli.Failed || !strings.Contains(stderr.String(), "no node has answered within 50ms") {
		t.Errorf("exit code %d, said %q", code, &stderr)
	}
	s := startSync(t, proxy.URL(), "app.>", dir)
	s.says("waiting for a node")
	if got := files(t, dir); got != "a=1 " {
		t.Errorf("without a node the directory has %s", got)
	}
	put(t, n, "app.b", "2")
	remove(t, n, "app.a")
	proxy.Allow()
	s.until("the changes", func() bool { return files(t, dir) == "b=2 " })
	s.stop()
}

// TestSyncSameName: two keys with one name are an error that names both, and the old file stays until one is gone.
func TestSyncSameName(t *testing.T) {
	t.Parallel()
	n, file := startNode(t), filepath.Join(t.TempDir(), "app.env")
	put(t, n, "app.db.host", "1")
	s := startSync(t, n.NATSURL(), "app.>", file)
	s.until("the file", func() bool { return strings.Contains(text(file), "DB_HOST=1\n") })
	put(t, n, "app.db-host", "2")
	s.says("the keys db-host and db.host have the same name, DB_HOST")
	if !strings.Contains(text(file), "DB_HOST=1\n") {
		t.Errorf("the file has %s", text(file))
	}
	remove(t, n, "app.db.host")
	s.until("the other key", func() bool { return strings.Contains(text(file), "DB_HOST=2\n") })
	s.stop()
}

// TestSyncWrongUse: flags that cannot work are refused before anything is written or a node is asked.
func TestSyncWrongUse(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write(t, dir+"/bad.tmpl", "a\n{{ kex \"a\" }}")
	write(t, dir+"/good.tmpl", "a")
	write(t, dir+"/file", "a")
	log, err := os.Create(dir + "/deploy.log")
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	for link, file := range map[string]string{"/link.tmpl": "good.tmpl", "/log": "log2", "/log2": fmt.Sprint("/dev/fd/", log.Fd())} {
		if err := os.Symlink(file, dir+link); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ args, want string }{
		{"app.> conf", `cannot determine the format of "conf"; end the name with .json, .yaml, .yml, .toml, .env or .properties, or with / for a directory`},
		{"app.> " + dir + "/none/conf/", "there is no directory " + dir + "/none; create it first"},
		{"app.> " + dir + "/none/a.json", "there is no directory " + dir + "/none; create it first"},
		{"app.> " + dir + "/file/", "is not a directory"},
		{"app.> " + dir + " --template " + dir + "/good.tmpl", "a template makes one file"},
		{"app.> " + dir + "/a --template " + dir + "/none.tmpl", "none.tmpl: no such file"},
		{"app.> " + dir + "/a --template " + dir + "/bad.tmpl", `bad.tmpl:2: function "kex" not defined`},
		{"app.> " + dir + "/good.tmpl --template " + dir + "/good.tmpl", "good.tmpl is the template itself; give the path of another file"},
		{"app.> " + dir + "/link.tmpl --template " + dir + "/good.tmpl", "link.tmpl is the template itself"},
		{fmt.Sprint("app.> /dev/fd/", log.Fd(), " --template ", dir, "/good.tmpl"), "is not a regular file; give another name"},
		{"app.> " + dir + "/log --template " + dir + "/good.tmpl", "/log is not a regular file; give another name"},
		{"app.> /dev/null --template " + dir + "/good.tmpl", "/dev/null is not a regular file; give another name"},
		{"app. " + dir, `write 'app.>'`},
		{"app.> a.json --mode 0999", "--mode is 0999"},
		{"app.> a.json --wait=-1s", "--wait is -1s"},
		{"app.> conf/ nginx", "put -- before a command"},
		{"app.> conf/ --", "there is no command after --"},
	} {
		var stderr bytes.Buffer
		code := Sync(t.Context(), append([]string{"-s", "nats://127.0.0.1:1"}, strings.Fields(c.args)...), io.Discard, &stderr)
		if code != cli.Usage || !strings.Contains(stderr.String(), c.want) || strings.Count(stderr.String(), "\n") != 1 {
			t.Errorf("%s: exit code %d, said %q; want %s", c.args, code, &stderr, c.want)
		}
	}
}

// TestSyncEmptiesNothing: when no key matches, as after a misspelt pattern, or a template gives no text, files stay, and the
// command does not run. With --allow-empty they become empty.
func TestSyncEmptiesNothing(t *testing.T) {
	t.Parallel()
	n, dir := startNode(t), t.TempDir()
	file, conf, ran := dir+"/prod.env", dir+"/conf/", dir+"/ran"
	write(t, dir+"/none.tmpl", `{{ range keys "b.*" }}{{ .Value }}{{ end }}`+"\n")
	write(t, file, "OLD=1\n")
	put(t, n, "app.a", "1")
	mustSync(t, n, "app.>", conf)
	reload := []string{"--", "touch", ran}
	for _, c := range []struct{ args, want string }{
		{"ap.> " + file, `no key matches "ap.>", so ` + file + " stays as it is; correct the pattern, look whether this cluster has its keys, or give --allow-empty\n"},
		{"ap.> " + file + " --template " + dir + "/none.tmpl", `no key matches "ap.>", so `},
		{"app.> " + file + " --template " + dir + "/none.tmpl", "the template gives no text, so " + file + " stays as it is"},
		{"ap.> " + dir + "/new.json", `no key matches "ap.>", so `},
		{"ap.> " + dir + "/new/", `no key matches "ap.>", so `},
	} {
		if code, said := syncOnce(t, n, append(strings.Fields(c.args), reload...)...); code != cli.Failed || !strings.Contains(said, c.want) || strings.Count(said, "\n") != 1 {
			t.Errorf("%s: exit code %d, said %q; want %s", c.args, code, said, c.want)
		}
	}
	if made, err := filepath.Glob(dir + "/new*"); err != nil || len(made) > 0 {
		t.Errorf("a pattern without keys has made %v, %v", made, err)
	}
	s := startSync(t, n.NATSURL(), "app.>", conf)
	remove(t, n, "app.a")
	s.says(`no key matches "app.>", so ` + conf + " stays as it is")
	if text(file) != "OLD=1\n" || files(t, conf) != "a=1 " || text(ran) == "" {
		t.Errorf("the file has %q, the directory %s, the command %q", text(file), files(t, conf), text(ran))
	}
	put(t, n, "app.b", "2")
	s.until("the next key", func() bool { return files(t, conf) == "b=2 " })
	s.stop()
	remove(t, n, "app.b")
	mustSync(t, n, "app.>", conf, "--allow-empty")
	mustSync(t, n, "app.>", file, "--allow-empty")
	if text(file) != "" || files(t, conf) != "" {
		t.Errorf("with --allow-empty the file has %q, the directory %s", text(file), files(t, conf))
	}
}
