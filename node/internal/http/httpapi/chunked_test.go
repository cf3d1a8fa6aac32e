package httpapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http/httputil"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// eachBody runs a test for a body on a socket, and for one on another connection, as with TLS.
func eachBody(t *testing.T, test func(t *testing.T, body *chunkedBody, client net.Conn)) {
	for _, plain := range []bool{true, false} {
		t.Run(fmt.Sprint("plain=", plain), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn, client := net.Pipe()
				defer conn.Close()
				body := &chunkedBody{conn: conn}
				if plain {
					body.conn = &limitedConn{Conn: conn}
				}
				body.allow(socketStall)
				test(t, body, client)
			})
		})
	}
}

// slowReader takes a little over leastProgress in each socketStall.
type slowReader struct{ io.Reader }

func (r slowReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p[:min(len(p), 1024)])
	time.Sleep(socketStall * time.Duration(n) / (leastProgress * 5 / 4))
	return n, err
}

func TestSlowClientReceivesLargeChunks(t *testing.T) {
	eachBody(t, func(t *testing.T, body *chunkedBody, client net.Conn) {
		chunks := [][]byte{[]byte("small"), nil, bytes.Repeat([]byte("large"), leastProgress)}
		go func() {
			for _, chunk := range chunks {
				body.Write(chunk)
			}
			body.finish()
			client.Close()
		}()
		got, err := io.ReadAll(httputil.NewChunkedReader(slowReader{client}))
		if want := bytes.Join(chunks, nil); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the client received %d of %d bytes, and then %v", len(got), len(want), err)
		}
	})
}

// TestStuckClientFailsALargeChunk: it gets no more time for what its buffers have taken, and the body
// cannot be completed afterward.
func TestStuckClientFailsALargeChunk(t *testing.T) {
	eachBody(t, func(t *testing.T, body *chunkedBody, client net.Conn) {
		go io.ReadFull(client, make([]byte, 2*leastProgress))
		began := time.Now()
		_, err := body.Write(make([]byte, 4*leastProgress))
		if took := time.Since(began); !errors.Is(err, os.ErrDeadlineExceeded) || took < socketStall || took > socketStall+progressCheck {
			t.Errorf("the write returned %v after %v; want a timeout after about %v", err, took, socketStall)
		}
		go io.Copy(io.Discard, client)
		if body.finish() == nil {
			t.Error("the body was completed after a partial chunk")
		}
	})
}
