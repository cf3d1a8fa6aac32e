package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/watchcast/watchcast/internal/network/certs"
)

// floorPadding makes a message as large as an event with its headers.
const floorPadding = 205

// floorServer does the least that any server could do for plain subscribers of one key. It encodes
// each change once, and one goroutine writes what is new to each socket in turn. It understands
// only the commands that the fan-out benchmarks send.
type floorServer struct {
	news  chan struct{}
	tls   *tls.Config // for clients that start a handshake; nil: none do
	peers []string    // the addresses of the floors to which it passes each change

	mu          sync.Mutex
	subscribers []net.Conn // all connect before the first change
	log         []byte     // every message so far
}

// serveFloor runs a [floorServer]. The arguments are a directory with its certificate or "", its
// address, and those of its peers.
func serveFloor(args []string) int {
	f := &floorServer{news: make(chan struct{}, 1), peers: args[2:]}
	go f.write()
	listener, err := net.Listen("tcp", args[1])
	if certFile, keyFile, _ := certs.Files(args[0]); err == nil && args[0] != "" {
		var cert tls.Certificate
		cert, err = tls.LoadX509KeyPair(certFile, keyFile)
		f.tls = &tls.Config{Certificates: []tls.Certificate{cert}}
	}
	for err == nil {
		var conn net.Conn
		if conn, err = listener.Accept(); err == nil {
			go f.read(conn)
		}
	}
	fmt.Fprintln(os.Stderr, "floor:", err)
	return exitFailed
}

func (f *floorServer) read(conn net.Conn) {
	defer conn.Close()
	lines := bufio.NewReaderSize(conn, 256)
	if f.tls != nil {
		const handshakeRecord = 0x16
		io.WriteString(conn, "INFO {}\r\n")
		if first, err := lines.Peek(1); err == nil && first[0] == handshakeRecord {
			conn = tls.Server(peekedConn{conn, lines}, f.tls)
			lines = bufio.NewReaderSize(conn, 256)
		}
	}
	var peers []net.Conn
	for {
		line, err := lines.ReadString('\n')
		switch {
		case err != nil:
			return
		case line == "PING\r\n":
			io.WriteString(conn, "PONG\r\n")
		case strings.HasPrefix(line, "SUB "):
			f.mu.Lock()
			f.subscribers = append(f.subscribers, conn)
			f.mu.Unlock()
		case strings.HasPrefix(line, "PUB watch.app."):
			value, _ := lines.ReadString('\n') // the next read reports any error
			for len(peers) < len(f.peers) {
				peer, err := net.Dial("tcp", f.peers[len(peers)])
				if err != nil {
					return
				}
				defer peer.Close()
				peers = append(peers, peer)
			}
			for _, peer := range peers {
				io.WriteString(peer, line+value) // the benchmark notices any missing delivery
			}
			f.mu.Lock()
			f.log = fmt.Appendf(f.log, "MSG watch.app.k 1 %d\r\n%*s%s", floorPadding+len(value)-len("\r\n"), floorPadding, "", value)
			f.mu.Unlock()
			select {
			case f.news <- struct{}{}:
			default:
			}
		}
	}
}

// peekedConn is a connection whose first bytes are already in a buffer.
type peekedConn struct {
	net.Conn
	buffered io.Reader
}

func (c peekedConn) Read(p []byte) (int, error) { return c.buffered.Read(p) }

func (f *floorServer) write() {
	var sent []int // by subscriber
	for range f.news {
		f.mu.Lock()
		subscribers := f.subscribers
		f.mu.Unlock()
		sent = append(sent, make([]int, len(subscribers)-len(sent))...)
		for i, conn := range subscribers {
			f.mu.Lock()
			unsent := f.log[sent[i]:]
			f.mu.Unlock()
			if len(unsent) > 0 {
				conn.Write(unsent)
				sent[i] += len(unsent)
			}
		}
	}
}
