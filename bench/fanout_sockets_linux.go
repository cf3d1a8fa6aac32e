package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/sys/unix"
)

// sockets are subscribers outside Go's poller, which one thread reads. Client libraries would take
// most of the CPU time.
type sockets struct {
	all, stuck []*socket // all that are read, and the others
	deliveries atomic.Int64
	mu         sync.Mutex
	latencies  []float64 // a sample, in milliseconds
}

// subscribe adds a socket to the epoll instance, once the server's reply has contained confirmation.
func (s *sockets) subscribe(poll int, to netip.AddrPort, secure bool, request, confirmation string) error {
	sub, err := newSocket()
	if err != nil {
		return err
	}
	s.all = append(s.all, sub)
	return cmp.Or(sub.open(to, secure, request, confirmation),
		unix.EpollCtl(poll, unix.EPOLL_CTL_ADD, sub.fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(len(s.all) - 1)}))
}

// stick adds a subscriber that never reads. With loopback's large segments, the kernel would buffer
// megabytes for it, and the server nothing.
func (s *sockets) stick(to netip.AddrPort, request, confirmation string) error {
	sub, err := newSocket()
	if err != nil {
		return err
	}
	s.stuck = append(s.stuck, sub)
	return cmp.Or(unix.SetsockoptInt(sub.fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG, 1400),
		unix.SetsockoptInt(sub.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 16<<10),
		sub.open(to, false, request, confirmation))
}

// receive reads the sockets until ctx ends.
func (s *sockets) receive(ctx context.Context, poll int) error {
	events, buf, records := make([]unix.EpollEvent, 512), make([]byte, 256<<10), make([]byte, 128<<10)
	tails := make([][]byte, len(s.all)) // each may hold the start of a stamp
	for ctx.Err() == nil {
		ready, _ := unix.EpollWait(poll, events, 100) // fails only if it is interrupted
		for _, e := range events[:max(ready, 0)] {
			kept := copy(buf, tails[e.Fd])
			n, err := s.all[e.Fd].readOnce(buf[kept:], records)
			if err != nil {
				return fmt.Errorf("a subscriber was disconnected: %w", err)
			}
			text := buf[:kept+n]
			if bytes.Contains(text, []byte("PING\r\n")) {
				io.WriteString(s.all[e.Fd].stream(), "PONG\r\n") // the next read reports any error
			}
			s.scan(s.all[e.Fd], text)
			tails[e.Fd] = append(tails[e.Fd][:0], text[max(0, len(text)-stampBytes+1):]...)
		}
		if ready < len(events) { // otherwise the server would pay for waking this thread at every write
			unix.Nanosleep(&unix.Timespec{Nsec: 300_000}, nil)
		}
	}
	return nil
}

// scan counts the values in a subscriber's text. It skips duplicates, which a node publishes after
// its NATS server has stalled.
func (s *sockets) scan(sub *socket, text []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := bytes.Index(text, []byte(stampMark)); i >= 0 && i+stampBytes <= len(text); i = bytes.Index(text, []byte(stampMark)) {
		stamp, change := text[i:i+stampBytes], 0
		text = text[i+stampBytes:]
		for _, digit := range stamp[len(stampMark):stampTime] {
			change = 10*change + int(digit-'0')
		}
		if change == 0 {
			s.deliveries.Add(1)
		} else if sub.markReceived(change) && (s.deliveries.Add(1)%13 == 1 || len(s.latencies) == 0) {
			sent, _ := strconv.ParseInt(string(stamp[stampTime:]), 10, 64)
			s.latencies = append(s.latencies, float64(int64(time.Since(stampOrigin))-sent)/1e6)
		}
	}
}

func (s *sockets) takeLatencies() (ms []float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ms, s.latencies = s.latencies, nil
	return ms
}

func (s *sockets) close() {
	for _, sub := range slices.Concat(s.all, s.stuck) {
		sub.file.Close()
	}
}

// socket is one subscriber's connection. As a net.Conn, it has only the methods that its TLS
// connection calls.
type socket struct {
	net.Conn
	fd     int
	file   *os.File
	secure *tls.Conn // nil without TLS
	polled bool      // Read no longer blocks, and returns only what is unread
	unread []byte

	received []uint64 // a bit for each change
}

// markReceived reports whether a change is new to the subscriber.
func (s *socket) markReceived(change int) (isNew bool) {
	word, bit := change/64, uint64(1)<<(change%64)
	for len(s.received) <= word {
		s.received = append(s.received, 0)
	}
	isNew = s.received[word]&bit == 0
	s.received[word] |= bit
	return isNew
}

func newSocket() (*socket, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	return &socket{fd: fd, file: os.NewFile(uintptr(fd), "subscriber")}, err
}

// open connects, sends the request, and reads until the confirmation.
func (s *socket) open(to netip.AddrPort, secure bool, request, confirmation string) error {
	err := cmp.Or(unix.SetsockoptTimeval(s.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 60}),
		unix.SetsockoptInt(s.fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1), // otherwise each TLS login can wait for a delayed ACK
		unix.Connect(s.fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}))
	if err == nil && secure {
		err = s.startTLS(to, request)
	}
	if err == nil {
		_, err = io.WriteString(s.stream(), request)
	}
	if err == nil {
		err = skipUntil(s.stream(), confirmation)
	}
	return err
}

func (s *socket) stream() io.ReadWriter {
	if s.secure != nil {
		return s.secure
	}
	return s.file
}

// startTLS prepares the handshake for the protocol of a request.
func (s *socket) startTLS(server netip.AddrPort, request string) error {
	config := &tls.Config{RootCAs: clientTLS().RootCAs, ServerName: server.Addr().String()}
	if strings.HasPrefix(request, http2Preface) {
		config.NextProtos = []string{"h2"}
	}
	s.secure = tls.Client(s, config)
	if isHTTP(request) {
		return nil
	}
	return skipUntil(s.file, "\r\n") // a NATS server greets first
}

const http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

func isHTTP(request string) bool {
	return strings.HasPrefix(request, "GET ") || strings.HasPrefix(request, http2Preface)
}

// http2Request returns the bytes that open a connection, and send a GET. They allow windows and
// frames so large that the client need not reply, and that no frame ends within a value.
func http2Request(path, authorization string) string {
	const window = 1 << 30
	var block, request bytes.Buffer
	fields := hpack.NewEncoder(&block)
	for _, f := range [][2]string{
		{":method", "GET"}, {":scheme", "https"}, {":authority", "localhost"}, {":path", path},
		{"accept", "text/event-stream"}, {"authorization", authorization},
	} {
		fields.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}) // writes to a buffer do not fail
	}
	frames := http2.NewFramer(&request, nil)
	frames.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window}, http2.Setting{ID: http2.SettingMaxFrameSize, Val: 1 << 20})
	frames.WriteWindowUpdate(0, window)
	frames.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndStream: true, EndHeaders: true})
	return http2Preface + request.String()
}

// readOnce returns the text that one system call yields. records is scratch space for TLS, and much
// smaller than text.
func (s *socket) readOnce(text, records []byte) (n int, err error) {
	if s.secure == nil {
		return s.file.Read(text)
	}
	size, err := s.file.Read(records)
	s.polled, s.unread = true, records[:size]
	for err == nil {
		size, err = s.secure.Read(text[n:])
		n += size
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return n, nil
	}
	return n, err
}

func (s *socket) Read(p []byte) (int, error) {
	if !s.polled {
		return s.file.Read(p)
	}
	if len(s.unread) == 0 {
		return 0, os.ErrDeadlineExceeded // after any other error, crypto/tls would not read again
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

func (s *socket) Write(p []byte) (int, error) { return s.file.Write(p) }

func skipUntil(r io.Reader, want string) (err error) {
	for reply, buf, n := []byte{}, make([]byte, 1024), 0; err == nil && !bytes.Contains(reply, []byte(want)); {
		n, err = r.Read(buf)
		reply = append(reply, buf[:n]...)
	}
	return err
}
