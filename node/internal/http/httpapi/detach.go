package httpapi

import (
	"context"
	"maps"
	"net"
	"net/http"
	"sync"
	"time"
)

// Detach takes a streaming HTTP/1.1 response away from net/http, so that the handler can return,
// which frees its stack and 10 kB of buffers. The header must have been written, without a length.
// For other requests, Detach does nothing and returns nil.
//
// The caller writes the rest of the body to rest, and then calls end once. Unless complete is set,
// the client sees that the response was interrupted. gone is called when the client has left, its
// credentials are revoked or the server stops waiting. It must not block, and must lead to end.
//
// The connection keeps counting toward all limits, and closes with the response.
func (s *Server) Detach(w http.ResponseWriter, r *http.Request, gone func()) (rest http.ResponseWriter, end func(complete bool)) {
	admission, _ := r.Context().Value(requestKey{}).(*request)
	socket, _ := r.Context().Value(connKey{}).(*limitedConn)
	if admission == nil || socket == nil || r.Proto != "HTTP/1.1" || r.ContentLength != 0 {
		return nil, nil
	}
	entry := &request{began: admission.began, valid: admission.valid, abort: func() {
		_ = socket.Close()
		gone()
	}}
	if !s.detached.add(entry) {
		return nil, nil
	}
	control := http.NewResponseController(w)
	var conn net.Conn
	err := control.SetWriteDeadline(time.Now().Add(socketStall))
	if err == nil {
		err = control.Flush()
	}
	if err == nil {
		conn, _, err = control.Hijack()
	}
	if err != nil { // net/http may have given up the connection all the same
		entry.abort()
		s.detached.remove(entry)
		return nil, nil
	}
	s.admitted.add(entry)
	s.detached.running.Go(func() {
		// Like net/http, this takes no notice of a client that has sent more, until a write fails.
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			gone()
		}
	})
	body := &chunkedBody{conn: conn}
	return body, func(complete bool) {
		if complete && body.finish() == nil {
			_ = conn.Close() // with TLS, this writes too
		}
		_ = socket.Close()
		s.admitted.remove(entry)
		s.detached.remove(entry)
	}
}

// detachedResponses are the responses that [http.Server.Shutdown] no longer knows of.
type detachedResponses struct {
	running sync.WaitGroup // the open responses, and the goroutines that notice when their clients leave

	mu       sync.Mutex
	open     map[*request]struct{}
	stopping bool
}

// add returns false once the server is stopping.
func (d *detachedResponses) add(r *request) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopping {
		return false
	}
	if d.open == nil {
		d.open = make(map[*request]struct{})
	}
	d.open[r] = struct{}{}
	d.running.Add(1)
	return true
}

func (d *detachedResponses) remove(r *request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.open, r)
	d.running.Done()
}

// shutdown waits for the responses, and aborts those that are still open when ctx ends.
func (d *detachedResponses) shutdown(ctx context.Context) {
	d.mu.Lock()
	d.stopping = true
	open := maps.Clone(d.open)
	d.mu.Unlock()
	defer context.AfterFunc(ctx, func() {
		for r := range open {
			r.abort()
		}
	})()
	d.running.Wait()
}
