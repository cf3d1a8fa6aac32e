package kvapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/budget"
)

// A body stays in memory until its request ends. The number of connections bounds the memory for
// small bodies, and large ones share [Handler.Bodies].
const (
	smallBody = 16 << 10
	allBodies = 256 << 20 // the default of Handler.Bodies
)

// checkBody rejects a body that is too large or encoded, before a client with "Expect:
// 100-continue" has sent it.
func (h *Handler) checkBody(r *http.Request) error {
	switch limit, encoding := int64(h.node.MaxBody()), r.Header.Get("Content-Encoding"); {
	case r.ContentLength == 0:
	case r.ContentLength > limit:
		return tooLarge(limit)
	case encoding != "" && encoding != "identity":
		return &protocol.Error{Code: http.StatusUnsupportedMediaType, Description: fmt.Sprintf("the body has Content-Encoding: %.40s, which is not supported; send the value without an encoding", encoding)}
	case r.Header.Get("Content-Range") != "":
		return badRequestf("a value can only be replaced as a whole; omit Content-Range")
	}
	return nil
}

var errBodies error = &protocol.Error{Code: protocol.CodeBusy, Description: "too many requests with large bodies are in flight; retry later"}

func tooLarge(limit int64) error {
	return &protocol.Error{Code: protocol.CodeTooLarge, Description: fmt.Sprintf("the body is larger than %d bytes", limit)}
}

// read returns the body of a request. The caller must pass it to [Handler.release] when the request
// ends.
//
// A body needs memory only after smallBody bytes have arrived, so small ones never wait, even if
// their length is unknown.
func (h *Handler) read(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	limit := int64(h.node.MaxBody())
	in, control := http.MaxBytesReader(w, r.Body, limit), http.NewResponseController(w)
	control.SetReadDeadline(time.Now().Add(stallTimeout))
	body, err := io.ReadAll(io.LimitReader(in, smallBody+1))
	if err == nil && len(body) > smallBody {
		body, err = h.readLarge(r, control, io.MultiReader(bytes.NewReader(body), in))
	}
	if _, long := errors.AsType[*http.MaxBytesError](err); long {
		return nil, tooLarge(limit)
	}
	if err == errBodies {
		io.Copy(io.Discard, in) // most clients read the response only after they have sent everything
		return nil, err
	}
	if err != nil {
		return nil, badRequestf("the body did not arrive within %v", stallTimeout)
	}
	control.SetReadDeadline(time.Time{}) // not after an error, because the server reads the rest of the body before it responds
	return body, nil
}

// slowBody is how long a body's length stays reserved. After that only what has arrived counts, so
// a few slow uploads delay no others.
const slowBody = 500 * time.Millisecond

// A client that has waited for longWait may have given up, and written a newer value since.
// net/http starts to watch for a closed connection only at the end of the body, so it then gets
// disconnectNotice to cancel the request before the write starts.
const (
	longWait         = 100 * time.Millisecond
	disconnectNotice = 20 * time.Millisecond
)

// readLarge waits until a body fits, and reads it. In the meantime the body stays with its client,
// except over HTTP/2. There, the server would buffer it anyway, and it would block the other
// requests of its connection, so it never waits.
func (h *Handler) readLarge(r *http.Request, control *http.ResponseController, in io.Reader) ([]byte, error) {
	size := r.ContentLength
	if size < 0 { // unknown
		size = int64(h.node.MaxBody())
	}
	if r.ProtoMajor == 1 {
		ctx, cancel := context.WithTimeout(r.Context(), stallTimeout)
		defer cancel()
		defer context.AfterFunc(h.closing, cancel)()
		began := time.Now()
		admitted := h.Bodies.Take(ctx, size)
		control.SetReadDeadline(time.Now().Add(stallTimeout)) // the wait was not the client's fault
		if !admitted {
			return nil, errBodies
		}
		if time.Since(began) > longWait {
			defer timing.Sleep(r.Context(), disconnectNotice)
		}
		release := sync.OnceFunc(func() { h.Bodies.Release(size) })
		defer release()
		defer time.AfterFunc(slowBody, release).Stop()
	}
	// Bodies count twice while they are reserved, so the limit is reached only if there are some
	// without a reservation.
	counted := &countedBody{in: in, bodies: h.Bodies, limit: 2 * max(h.Bodies.Limit(), size)}
	body, err := io.ReadAll(counted)
	if err != nil {
		h.Bodies.Release(counted.bytes)
		return nil, err
	}
	return body, nil
}

// countedBody counts a body as it arrives, and fails once all bodies together exceed limit. If it
// waited instead, incomplete bodies could hold all the memory, and none could finish.
type countedBody struct {
	in           io.Reader
	bodies       *budget.Budget
	bytes, limit int64
}

func (c *countedBody) Read(p []byte) (int, error) {
	n, err := c.in.Read(p)
	c.bytes += int64(n)
	c.bodies.Overdraw(int64(n))
	if c.bodies.Used() > c.limit {
		return n, errBodies
	}
	return n, err
}

// release frees the memory of a body that [Handler.read] has returned.
func (h *Handler) release(body []byte) {
	if len(body) > smallBody {
		h.Bodies.Release(int64(len(body)))
	}
}

// lingerFor handles a client that is still sending a rejected body. If the server closed the
// connection immediately, the client would get a connection error instead of the response. Reading
// one byte too many makes net/http wait briefly before it closes, which it otherwise does only for
// keep-alive connections.
func lingerFor(w http.ResponseWriter, r *http.Request) {
	if r.Close && r.ContentLength != 0 && r.Header.Get("Expect") == "" {
		http.MaxBytesReader(w, r.Body, 0).Read(make([]byte, 1)) // tells the server that there is more
	}
}
