package kvapi

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/nats/protocol"
)

// A body stays in memory until its value is written. The number of connections bounds the memory for small bodies, and
// large ones share the limit allBodies.
const (
	smallBody = 16 << 10
	allBodies = 256 << 20
)

// bodies counts the bytes of the large bodies in memory.
type bodies struct{ held atomic.Int64 }

// admit reserves memory for a request's body, and leave releases it. It rejects a body that is too large or encoded,
// before a client with "Expect: 100-continue" has sent it.
func (h *Handler) admit(r *http.Request) (leave func(), err error) {
	leave = func() {}
	limit := int64(h.store.MaxBody())
	size := r.ContentLength
	switch encoding := r.Header.Get("Content-Encoding"); {
	case size == 0:
		return leave, nil
	case size > limit:
		return nil, tooLarge(limit)
	case encoding != "" && encoding != "identity":
		return nil, &protocol.Error{Code: http.StatusUnsupportedMediaType, Description: fmt.Sprintf("the body has Content-Encoding: %.40s, which is not supported; send the value without an encoding", encoding)}
	case r.Header.Get("Content-Range") != "":
		return nil, bad("a value can only be replaced as a whole; omit Content-Range")
	case size < 0: // the length is unknown
		size = limit
	}
	if size <= smallBody {
		return leave, nil
	}
	leave = func() { h.bodies.held.Add(-size) }
	if h.bodies.held.Add(size) > allBodies {
		leave()
		return nil, &protocol.Error{Code: protocol.CodeBusy, Description: "too many requests with large bodies are in flight; retry later"}
	}
	return leave, nil
}

func tooLarge(limit int64) error {
	return &protocol.Error{Code: protocol.CodeTooLarge, Description: fmt.Sprintf("the body is larger than %d bytes", limit)}
}

// read returns the body of a request.
func (h *Handler) read(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	limit := int64(h.store.MaxBody())
	control := http.NewResponseController(w)
	control.SetReadDeadline(time.Now().Add(stallTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if _, long := errors.AsType[*http.MaxBytesError](err); long {
		return nil, tooLarge(limit)
	}
	if err != nil {
		return nil, bad("the body did not arrive within %v", stallTimeout)
	}
	control.SetReadDeadline(time.Time{}) // not after an error, because the server reads the rest of the body before it responds
	return body, nil
}

// lingerFor handles a client that is still sending a rejected body. If the server closed the connection immediately,
// the client would get a connection error instead of the response. Reading one byte too many makes net/http wait
// briefly before it closes, which it otherwise does only for keep-alive connections.
func lingerFor(w http.ResponseWriter, r *http.Request) {
	if r.Close && r.ContentLength != 0 && r.Header.Get("Expect") == "" {
		http.MaxBytesReader(w, r.Body, 0).Read(make([]byte, 1)) // tells the server that there is more
	}
}
