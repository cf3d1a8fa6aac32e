// Package stall times out streams that stop making progress. A stream as a whole may take any time.
package stall

import (
	"io"
	"net/http"
	"time"
)

// NewReader returns a reader that calls abort, in another goroutine, if a read from in blocks for
// limit. abort must make that read return, such as by canceling the request. The time between reads
// does not count.
func NewReader(in io.Reader, limit time.Duration, abort func()) io.Reader {
	timer := time.AfterFunc(limit, abort)
	timer.Stop()
	return &reader{in, limit, timer}
}

type reader struct {
	in    io.Reader
	limit time.Duration
	timer *time.Timer
}

func (r *reader) Read(p []byte) (int, error) {
	r.timer.Reset(r.limit)
	defer r.timer.Stop()
	return r.in.Read(p)
}

// Writer writes an HTTP response, and fails if a write blocks for too long. The deadline of the
// last write stays in place, so it also limits flushing.
type Writer struct {
	http.ResponseWriter
	control *http.ResponseController
	limit   time.Duration
	renewed time.Time // when the deadline was last set
}

// NewWriter returns a Writer that allows each write to take limit, or up to a thirtieth less,
// because moving the deadline costs a good part of a small write.
func NewWriter(w http.ResponseWriter, limit time.Duration) *Writer {
	return &Writer{ResponseWriter: w, control: http.NewResponseController(w), limit: limit}
}

func (w *Writer) Write(p []byte) (int, error) {
	if time.Since(w.renewed) > w.limit/30 {
		w.renewed = time.Now()
		w.control.SetWriteDeadline(w.renewed.Add(w.limit)) // an error means that the connection is gone
	}
	return w.ResponseWriter.Write(p)
}

// Flush sends buffered data to the client.
func (w *Writer) Flush() error { return w.control.Flush() }
