package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
)

// floorPadding makes a message as large as an event with its headers.
const floorPadding = 205

// floorServer does the least that any server could do for plain subscribers of one key. It encodes
// each change once, and one goroutine writes what is new to each socket in turn. It understands
// only the commands that the fan-out benchmarks send.
type floorServer struct {
	news chan struct{}

	mu          sync.Mutex
	subscribers []net.Conn // all connect before the first change
	log         []byte     // every message so far
}

// serveFloor runs a [floorServer] on the address in args.
func serveFloor(args []string) int {
	f := &floorServer{news: make(chan struct{}, 1)}
	go f.write()
	listener, err := net.Listen("tcp", args[0])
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
	for lines := bufio.NewReaderSize(conn, 256); ; {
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
