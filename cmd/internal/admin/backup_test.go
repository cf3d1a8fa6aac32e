package admin

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRejectedRestoreUploadsNothing: a follower that rejects a restore receives none of the backup,
// which may be gigabytes.
func TestRejectedRestoreUploadsNothing(t *testing.T) {
	t.Parallel()
	n, file := nodetest.Start(t), filepath.Join(t.TempDir(), "state.backup")
	if _, _, err := (&backupFlags{File: file, httpFlags: httpFlags{HTTP: n.HTTPURL()}}).run(t.Context()); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	sent := make(chan int64, 1)
	go func() {
		defer close(sent)
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		in := bufio.NewReader(conn)
		if _, err := http.ReadRequest(in); err == nil {
			fmt.Fprint(conn, "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 10\r\n\r\nnot leader")
			n, _ := io.Copy(io.Discard, in) // until the command closes the connection
			sent <- n
		}
	}()
	_, err = (&restoreFlags{File: file, httpFlags: httpFlags{HTTP: l.Addr().String()}}).run(t.Context(), nil)
	if n, ok := <-sent; err == nil || !strings.Contains(err.Error(), "rejected the request: not leader") || n > 0 || !ok {
		t.Errorf("sent %d bytes of the backup, with error %v; want none sent and the node's rejection", n, err)
	}
}

// TestIncompleteBackup: what is left of a corrupt directory never gets the name of a backup, even
// with --force.
func TestIncompleteBackup(t *testing.T) {
	t.Parallel()
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "state.backup")
	n := nodetest.Start(t, func(c *node.Config) { c.InMemory, c.DataDir = false, dir })
	kept, err := n.Put(t.Context(), "kept", []byte("intact"))
	_, more := n.Put(t.Context(), "lost", []byte("limit=1000"))
	if err := errors.Join(err, more, n.Close()); err != nil {
		t.Fatal(err)
	}
	log := filepath.Join(dir, "raft", "00000000000000000001-0000000000000000.wal")
	data, err := os.ReadFile(log)
	if err := errors.Join(err, os.Truncate(log, int64(bytes.Index(data, []byte("limit=1000")))), os.WriteFile(file, []byte("good"), 0o600)); err != nil {
		t.Fatal(err)
	}
	var stdout, stderr strings.Builder
	code := Program("node").backup(t.Context(), []string{"--force", "--data", dir, file}, &stdout, &stderr)
	if want := fmt.Sprintf("revision %d, 1 keys", kept); code != cli.Failed || stdout.Len() > 0 || !strings.Contains(stderr.String(), want) {
		t.Errorf("exit code %d, stdout %q, stderr %q; want a failure with %q", code, &stdout, &stderr, want)
	}
	if got, err := os.ReadFile(file); string(got) != "good" {
		t.Errorf("the earlier backup is now %q, %v; want it unchanged", got, err)
	}
	keys, err := BackupKeys(file+".incomplete", ">")
	if err != nil {
		t.Fatal(err)
	}
	if got := slices.Collect(keys); len(got) != 1 || got[0].Key != "kept" {
		t.Errorf("the incomplete backup holds %v, want only the first key", got)
	}
}

func TestBackupAndRestoreReportWhatAdminHandlerServes(t *testing.T) {
	t.Parallel()
	n, file := nodetest.Start(t), filepath.Join(t.TempDir(), "state.backup")
	if _, err := n.Put(t.Context(), "a", nil); err != nil {
		t.Fatal(err)
	}
	if _, _, err := (&backupFlags{File: file, httpFlags: httpFlags{HTTP: n.HTTPURL()}}).run(t.Context()); err != nil {
		t.Fatal(err)
	}
	for want, handler := range map[string]http.Handler{
		"Node.AdminHandler serves only": n.AdminHandler(),
		"is this a Watchcast node":      http.NotFoundHandler(),
	} {
		server := httptest.NewServer(handler)
		t.Cleanup(server.Close)
		for _, args := range [][]string{{"backup", "--force"}, {"restore"}, {"restore", "--only", ">"}} {
			var stderr strings.Builder
			code := Program("node").Command(args[0])(t.Context(), append(args[1:], "--http", server.URL, file), io.Discard, &stderr)
			if code != cli.Failed || !strings.Contains(stderr.String(), want) {
				t.Errorf("%q: exit code %d, stderr %q; want a failure with %q", args, code, &stderr, want)
			}
		}
	}
}

func TestBackupRejectsAFormerMember(t *testing.T) {
	t.Parallel()
	wait.Retry(t, func() error { // Raft tries only once to send a node its own removal
		dir := t.TempDir()
		nodes := nodetest.Cluster(t, 2, func(c *node.Config) { c.InMemory, c.DataDir = false, filepath.Join(dir, c.ID) })
		if nodes[0].Leader() != nodes[0].Status().ID {
			slices.Reverse(nodes)
		}
		former := nodes[1]
		if err := nodes[0].Remove(wait.Bounded(t), former.Status().ID); err != nil {
			return err
		}
		wait.Eventually(t, "the node learns of its removal", func() bool {
			_, err := former.Get(wait.Bounded(t), "a")
			return errors.Is(err, node.ErrRemoved)
		})
		if slices.ContainsFunc(former.Members(), func(m node.Member) bool { return m.ID == former.ID() }) {
			return errors.New("the node's log lacks its removal")
		}
		for _, n := range nodes {
			check := func(flags ...string) {
				var stderr strings.Builder
				args := append([]string{filepath.Join(t.TempDir(), "backup")}, flags...)
				code := Program("node").backup(t.Context(), args, io.Discard, &stderr)
				if want := n == former; (code == cli.Failed) != want || strings.Contains(stderr.String(), "pass --removed") != want {
					t.Errorf("%q: exit code %d, stderr %q; want a rejection: %v", flags, code, &stderr, want)
				}
				// Without --force, this also shows that the first attempt has left no file.
				if n == former && Program("node").backup(t.Context(), append(args, "--removed"), io.Discard, &stderr) != cli.OK {
					t.Errorf("%q failed with --removed: %s", flags, &stderr)
				}
			}
			check("--stale", "--http", n.HTTPURL())
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
			check("--data", filepath.Join(dir, n.ID()))
		}
		return nil
	})
}
