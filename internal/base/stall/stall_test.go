package stall

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

const limit = time.Minute

// checkStall transfers three bytes with a peer that takes almost the limit for each, and then
// stops. Only the fourth transfer may fail, and idling between transfers must not count.
func checkStall(t *testing.T, transfer, peer func([]byte) (int, error), want error) {
	t.Helper()
	for i := range 3 {
		time.Sleep(2 * limit)
		time.AfterFunc(limit-1, func() { peer(make([]byte, 1)) })
		_, err := transfer(make([]byte, 1))
		if err != nil {
			t.Fatalf("transfer %d with a slow peer returned %v, want nil", i, err)
		}
	}
	start := time.Now()
	_, err := transfer(make([]byte, 1))
	took := time.Since(start)
	if !errors.Is(err, want) || took != limit {
		t.Errorf("transfer with a stalled peer returned %v after %v, want %v after %v", err, took, want, limit)
	}
}

func TestReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, peer := net.Pipe()
		checkStall(t, NewReader(conn, limit, func() { conn.Close() }).Read, peer.Write, io.ErrClosedPipe)
	})
}

func TestWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, peer := net.Pipe()
		checkStall(t, NewWriter(response{conn}, limit).Write, peer.Read, os.ErrDeadlineExceeded)
	})
}

// TestWriterInQuickSuccession: a write that follows closely on others gets almost the whole limit.
func TestWriterInQuickSuccession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, peer := net.Pipe()
		w := NewWriter(response{conn}, limit)
		for i := range 100 {
			takes := limit / 100
			if i%7 == 6 {
				takes = limit - limit/30 - 1
			}
			time.AfterFunc(takes, func() { peer.Read(make([]byte, 1)) })
			if _, err := w.Write(make([]byte, 1)); err != nil {
				peer.Close()
				t.Fatalf("write %d, which takes %v, returned %v; want nil", i, takes, err)
			}
		}
	})
}

// response is an unbuffered [http.ResponseWriter].
type response struct{ net.Conn }

func (response) Header() http.Header { return nil }
func (response) WriteHeader(int)     {}
