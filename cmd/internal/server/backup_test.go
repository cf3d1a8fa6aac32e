package server

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRejectedRestoreUploadsNothing: a follower that rejects a restore receives none of the backup, which may
// be gigabytes.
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
	_, err = (&restoreFlags{File: file, httpFlags: httpFlags{HTTP: l.Addr().String()}}).run(t.Context())
	if n, ok := <-sent; err == nil || !strings.Contains(err.Error(), "rejected the request: not leader") || n > 0 || !ok {
		t.Errorf("sent %d bytes of the backup, with error %v; want none sent and the node's rejection", n, err)
	}
}

// TestIncompleteBackup: what is left of a corrupt directory never gets the name of a backup, even with --force.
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
	code := Node(t.Context(), []string{"backup", "--force", "--data", dir, file}, &stdout, &stderr)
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
