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

// A body is held in memory until its value is written. The memory for short bodies is bounded by the
// number of connections. Long bodies share the limit allBodies.
const (
	shortBody = 16 << 10
	allBodies = 256 << 20
)

// bodies counts the bytes of long bodies that are held in memory.
type bodies struct{ held atomic.Int64 }

// admit reserves memory for the body of a request; leave releases it. It refuses a body that is too
// long or encoded. This happens before a client with "Expect: 100-continue" sends the body.
func (h *Handler) admit(r *http.Request) (leave func(), err error) {
	leave = func() {}
	limit := int64(h.store.MaxBody())
	size := r.ContentLength
	switch encoding := r.Header.Get("Content-Encoding"); {
	case size == 0:
		return leave, nil
	case size > limit:
		return nil, tooLong(limit)
	case encoding != "" && encoding != "identity":
		return nil, &protocol.Error{Code: http.StatusUnsupportedMediaType, Description: fmt.Sprintf("the body has Content-Encoding: %.40s, which is not supported; send the value without an encoding", encoding)}
	case r.Header.Get("Content-Range") != "":
		return nil, bad("a value can only be replaced as a whole; omit Content-Range")
	case size < 0: // the length is unknown
		size = limit
	}
	if size <= shortBody {
		return leave, nil
	}
	leave = func() { h.bodies.held.Add(-size) }
	if h.bodies.held.Add(size) > allBodies {
		leave()
		return nil, &protocol.Error{Code: protocol.CodeBusy, Description: "too many requests with large bodies are in flight; retry later"}
	}
	return leave, nil
}

func tooLong(limit int64) error {
	return &protocol.Error{Code: protocol.CodeTooLarge, Description: fmt.Sprintf("the body is larger than %d bytes", limit)}
}

// read returns the body of a request.
func (h *Handler) read(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	limit := int64(h.store.MaxBody())
	control := http.NewResponseController(w)
	control.SetReadDeadline(time.Now().Add(stallTime))
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if _, long := errors.AsType[*http.MaxBytesError](err); long {
		return nil, tooLong(limit)
	}
	if err != nil {
		return nil, bad("the body did not arrive within %v", stallTime)
	}
	control.SetReadDeadline(time.Time{}) // not after an error: the server reads the rest of the body before it answers
	return body, nil
}

// lingerFor handles a client that is still sending a body that was refused. If the server closed the
// connection at once, the client would get a connection error instead of the response. Reading one byte
// too many makes net/http wait a moment before it closes. It does that by itself only for connections
// that are kept alive.
func lingerFor(w http.ResponseWriter, r *http.Request) {
	if r.Close && r.ContentLength != 0 && r.Header.Get("Expect") == "" {
		http.MaxBytesReader(w, r.Body, 0).Read(make([]byte, 1)) // tells the server that there is more
	}
}
