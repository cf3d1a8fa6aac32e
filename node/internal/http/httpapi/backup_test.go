package httpapi

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

// reader is a Backend that reads a backup, and sends a short one.
type reader struct{ Backend }

func (reader) Capture(context.Context, bool, uint64) (*fsm.Backup, uint64, error) {
	return fsm.New(fsm.Options{}).Backup(), 0, nil
}

func (reader) WriteBackup(_ context.Context, _ *fsm.Backup, out io.Writer) error {
	_, err := io.WriteString(out, "backup")
	return err
}

func (reader) Lead(context.Context) error { return nil }

func (reader) Restore(_ context.Context, in io.Reader) (Restored, error) {
	_, err := io.Copy(io.Discard, in)
	return Restored{}, err
}

// serveBackups serves backups on one connection, to which it has sent a request.
func serveBackups(t *testing.T, request string) (client net.Conn) {
	s := &Server{backend: reader{}, options: Options{
		Logger: slog.New(slog.DiscardHandler), MaxRestore: 1 << 20,
		ForKeys: func(*http.Request) bool { return false }, Code: func(error) int { return http.StatusBadRequest },
	}}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/backup", s.backup)
	mux.HandleFunc("PUT /v1/backup", s.restore)
	server := s.serverFor(mux)
	client, l := faultnet.Pipe()
	go server.Serve(l)
	t.Cleanup(func() { client.Close(); server.Close() })
	if _, err := io.WriteString(client, request); err != nil {
		t.Fatal(err)
	}
	return client
}

// TestRestoreStalls: a client that sends only a part of a backup gets a response, and the node does
// not wait for the rest forever.
func TestRestoreStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := serveBackups(t, "PUT /v1/backup HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\nbac")
		resp, err := http.ReadResponse(bufio.NewReader(client), nil)
		if err != nil || resp.StatusCode != http.StatusBadRequest {
			t.Errorf("response = %v, %v; want 400", resp, err)
		}
		time.Sleep(time.Second) // on the fake clock; Go 1.27's server lingers after an incomplete body
	})
}

// TestBackupStalls: a client that does not read a backup, not even the last part of it, is
// disconnected.
func TestBackupStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := serveBackups(t, "GET /v1/backup HTTP/1.1\r\nHost: localhost\r\n\r\n")
		time.Sleep(2 * backupStall)
		if text, err := io.ReadAll(client); len(text) > 0 || err != nil {
			t.Errorf("read = %q, %v; want a closed connection", text, err)
		}
	})
}
