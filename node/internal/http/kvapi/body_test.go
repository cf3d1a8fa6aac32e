package kvapi

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/node/internal/budget"
)

// sink is a fake that accepts every write.
type sink struct{ *changes }

func (sink) Apply(context.Context, service.Write) (uint64, error) { return 1, nil }

// upload is a put whose body the test sends.
type upload struct {
	*io.PipeWriter
	response *httptest.ResponseRecorder
	sent     atomic.Int64
}

// startUpload declares a length, or none if it is negative, and sends size bytes for as long as the
// Handler reads them.
func startUpload(h *Handler, length int64, size int) *upload {
	in, out := io.Pipe()
	u := &upload{PipeWriter: out, response: httptest.NewRecorder()}
	u.response.Code = 0
	r := httptest.NewRequest("PUT", "/v1/kv/k", in)
	r.ContentLength = length
	go h.ServeHTTP(u.response, r)
	go func() {
		for range size >> 10 {
			n, _ := out.Write(make([]byte, 1<<10))
			u.sent.Add(int64(n))
		}
	}()
	synctest.Wait()
	return u
}

func (u *upload) finish() int {
	u.Close()
	time.Sleep(disconnectNotice)
	synctest.Wait()
	return u.response.Code
}

func withBodies(t *testing.T, limit int64) *Handler {
	store, h, _ := serve(t, 1)
	h.node, h.Bodies = serving{sink{store}}, budget.New(limit)
	return h
}

// TestLargeBodiesWaitUnread: beyond their share of the memory, large bodies stay with their
// clients. Small ones never wait, and clients that send little hold nothing.
func TestLargeBodiesWaitUnread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		h := withBodies(t, 3*size)
		for _, length := range []int64{-1, size} {
			defer startUpload(h, length, 1<<10).finish()
		}
		first, second, third := startUpload(h, size, size), startUpload(h, size, size), startUpload(h, -1, size)
		if first.sent.Load() != size || second.sent.Load() != size || third.sent.Load() > 2*smallBody {
			t.Errorf("the node read %d, %d and %d bytes; want two whole bodies, and the start of the third", first.sent.Load(), second.sent.Load(), third.sent.Load())
		}
		for _, length := range []int64{-1, smallBody} {
			if code := startUpload(h, length, smallBody).finish(); code != http.StatusOK {
				t.Errorf("a small body with Content-Length %d got %d; want 200", length, code)
			}
		}
		for i, u := range []*upload{first, second, third} {
			if code := u.finish(); code != http.StatusOK || u.sent.Load() != size {
				t.Errorf("upload %d got %d after %d bytes; want 200 after all", i, code, u.sent.Load())
			}
		}
		if used := h.Bodies.Used(); used != 0 {
			t.Errorf("%d bytes are still counted; want 0", used)
		}
	})
}

// TestBodyThatWaitsTooLongGetsAResponse: the node reads and discards it, or its client would see
// only a broken connection.
func TestBodyThatWaitsTooLongGetsAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		h := withBodies(t, size)
		stalled, waiting := startUpload(h, size, size/2), startUpload(h, size, size)
		time.Sleep(stallTimeout)
		synctest.Wait()
		if code := waiting.finish(); code != http.StatusTooManyRequests || waiting.sent.Load() != size {
			t.Errorf("got %d after %d bytes; want 429 after all %d", code, waiting.sent.Load(), size)
		}
		stalled.CloseWithError(io.ErrUnexpectedEOF)
		if code := stalled.finish(); code != http.StatusBadRequest || h.Bodies.Used() != 0 {
			t.Errorf("an incomplete body got %d, and %d bytes are still counted; want 400 and 0", code, h.Bodies.Used())
		}
	})
}

// TestSlowUploadsCountWhatHasArrived: their reservations end, so they delay another body only
// briefly. If the guess was wrong, and they all arrive after all, the excess gets 429.
func TestSlowUploadsCountWhatHasArrived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		h := withBodies(t, 2*size)
		var slow []*upload
		for range 6 {
			slow = append(slow, startUpload(h, size, 2*smallBody))
			time.Sleep(slowBody)
		}
		if code := startUpload(h, size, size).finish(); code != http.StatusOK {
			t.Errorf("a put beside slow uploads got %d; want 200 without waiting", code)
		}
		for _, u := range slow {
			u.Write(make([]byte, size-2*smallBody))
			if synctest.Wait(); h.Bodies.Used() > 4*size {
				t.Errorf("%d bytes of bodies are in memory; want at most twice their share", h.Bodies.Used())
			}
		}
		codes := map[int]int{}
		for _, u := range slow {
			codes[u.finish()]++
		}
		if codes[http.StatusOK] != 4 || codes[http.StatusTooManyRequests] != 2 || h.Bodies.Used() != 0 {
			t.Errorf("responses by status: %v, and %d bytes are still counted; want 200 for the 4 that fit, 429 for 2, and 0", codes, h.Bodies.Used())
		}
	})
}

// counter is a fake that, like a node, starts a write only while its request is active.
type counter struct {
	fake
	started atomic.Int64
}

func (c *counter) Apply(ctx context.Context, _ service.Write) (uint64, error) {
	if ctx.Err() == nil {
		c.started.Add(1)
	}
	return 1, ctx.Err()
}

// TestAbandonedPutIsNotStarted: once a waiting body has room, its write starts only if the client
// is still connected.
func TestAbandonedPutIsNotStarted(t *testing.T) {
	for abandoned, want := range map[bool]int64{true: 0, false: 1} {
		synctest.Test(t, func(t *testing.T) {
			const size = 2 * smallBody
			store, h, p := serve(t, 1)
			writes := &counter{fake: store}
			h.node, h.Bodies = serving{writes}, budget.New(size)
			h.Bodies.Overdraw(size)
			time.AfterFunc(2*longWait, func() { h.Bodies.Release(size) })

			conn, server := net.Pipe()
			defer conn.Close()
			p.conns <- server
			if _, err := fmt.Fprintf(conn, "PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", size, make([]byte, size)); err != nil {
				t.Fatal(err)
			}
			if abandoned {
				synctest.Wait() // on a socket, the close also arrives only behind the body
				conn.Close()
			}
			time.Sleep(time.Second)
			if got := writes.started.Load(); got != want {
				t.Errorf("abandoned = %v: %d writes were started, want %d", abandoned, got, want)
			}
		})
	}
}

// TestBodyStalls: a client that sends only a part of a value gets a response, and the node does not
// wait for the rest forever.
func TestBodyStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, p := serve(t, 1)
		conn, server := net.Pipe()
		defer conn.Close()
		p.conns <- server
		if _, err := io.WriteString(conn, "PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\nval"); err != nil {
			t.Fatal(err)
		}
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		if text, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusBadRequest || !strings.Contains(string(text), "did not arrive within") {
			t.Errorf("response = %s: %s; want 400 for the timeout", resp.Status, text)
		}
		time.Sleep(time.Second) // on the fake clock; Go 1.27's server lingers after an incomplete body
	})
}

// TestResponseStalls: a client that does not read a response is disconnected, even if the response
// is small.
func TestResponseStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, p := serve(t, 1)
		conn, server := net.Pipe()
		defer conn.Close()
		p.conns <- server
		if _, err := io.WriteString(conn, "GET /v1/kv/k?unknown HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * stallTimeout)
		if text, err := io.ReadAll(conn); len(text) > 0 || err != nil {
			t.Errorf("read = %q, %v; want a closed connection", text, err)
		}
	})
}
