package httpapi

import (
	"bufio"
	"errors"
	"net"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"
)

// chunkedBody is the body of a detached response. It sends each write immediately, as one chunk, with
// as few system calls as possible. It copies at most a TLS record of it, so that stuck
// clients do not each hold a copy of a value.
//
// A chunk above leastProgress asks no more speed of a client than smaller ones would: the deadline
// moves as long as the client takes that much within socketStall.
type chunkedBody struct {
	conn net.Conn
	err  error // of the first write that failed
}

const (
	leastProgress = 32 << 10
	progressCheck = time.Second
	tlsRecord     = 16 << 10 // the most data in one; crypto/tls makes a system call for each
)

// What [http.ResponseController] finds by type assertions.
var _ interface {
	FlushError() error
	SetWriteDeadline(time.Time) error
} = (*chunkedBody)(nil)

// frame holds the parts of a chunk while it is sent.
type frame struct {
	size   [18]byte
	parts  [3][]byte
	unsent net.Buffers
}

var (
	frames  = sync.Pool{New: func() any { return new(frame) }}
	records = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, tlsRecord) }}
	lineEnd = []byte("\r\n")
)

func (b *chunkedBody) Write(p []byte) (int, error) {
	if len(p) > 0 { // an empty chunk would end the body
		b.send(p)
	}
	if b.err != nil {
		return 0, b.err
	}
	return len(p), nil
}

func (b *chunkedBody) send(data []byte) {
	if b.err != nil {
		return
	}
	f := frames.Get().(*frame)
	size := append(strconv.AppendInt(f.size[:0], int64(len(data)), 16), lineEnd...)
	if socket, plain := b.conn.(*limitedConn); plain && runtime.GOOS != "windows" {
		f.parts = [...][]byte{size, data, lineEnd}
		f.unsent = f.parts[:]
		b.err = b.sendPlain(socket, &f.unsent, len(data) > leastProgress)
		clear(f.parts[:])
	} else {
		b.err = b.sendRecords(size, data)
	}
	frames.Put(f)
}

func (b *chunkedBody) sendPlain(socket *limitedConn, parts *net.Buffers, large bool) error {
	if !large {
		_, err := socket.writeAll(parts)
		return err
	}
	defer b.allow(socketStall)
	for taken, since := int64(0), time.Now(); ; {
		b.allow(progressCheck)
		n, err := socket.writeAll(parts)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		if taken += n; taken >= leastProgress {
			taken, since = 0, time.Now()
		} else if time.Since(since) >= socketStall {
			return err
		}
	}
}

// sendRecords moves the deadline ahead of the writes, because neither TLS nor a socket on Windows can
// continue after a timeout.
func (b *chunkedBody) sendRecords(size, data []byte) error {
	record := records.Get().(*bufio.Writer)
	record.Reset(b.conn)
	_, _ = record.Write(size) // Flush reports any error
	for part := range slices.Chunk(data, tlsRecord) {
		if len(data) > leastProgress {
			b.allow(socketStall)
		}
		_, _ = record.Write(part)
	}
	_, _ = record.Write(lineEnd)
	err := record.Flush()
	record.Reset(nil)
	records.Put(record)
	return err
}

// allow sets the deadline. The next write reports any error.
func (b *chunkedBody) allow(d time.Duration) { _ = b.SetWriteDeadline(time.Now().Add(d)) }

func (b *chunkedBody) FlushError() error { return b.err }

// finish sends the last chunk. It fails if an earlier write has failed.
func (b *chunkedBody) finish() error {
	b.allow(socketStall)
	b.send(nil)
	return b.err
}

func (b *chunkedBody) SetWriteDeadline(t time.Time) error { return b.conn.SetWriteDeadline(t) }

// The header has been sent.
func (*chunkedBody) Header() http.Header { return http.Header{} }
func (*chunkedBody) WriteHeader(int)     {}
