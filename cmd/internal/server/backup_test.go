package server

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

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
