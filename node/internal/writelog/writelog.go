// Package writelog keeps a file that tells who has changed which key: a line of JSON for each. Nothing waits for the
// file. If it cannot be written in time, lines are lost, and the file says how many. After an error the node's log does,
// too.
package writelog

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Line is a change of a key.
type Line struct {
	Time     time.Time `json:"time"`
	User     string    `json:"user,omitempty"`    // who has logged in over HTTP
	Address  string    `json:"address,omitempty"` // of the client, over HTTP
	Reply    string    `json:"reply,omitempty"`   // subject for the answer, over NATS
	Author   string    `json:"author,omitempty"`  // the client's claim, unless Verified
	Verified bool      `json:"verified,omitempty"`
	Op       string    `json:"op"`
	Key      string    `json:"key,omitempty"`   // its subject form; empty after a restore, which replaces all keys
	Purge    bool      `json:"purge,omitempty"` // the delete also dropped the key's history
	Revision uint64    `json:"revision"`
}

const (
	waiting = 1 << 16     // lines that wait for the file
	look    = time.Second // between two looks whether the file was renamed
	collect = 64 << 10    // bytes that are written at once
)

// Log is the file. Any goroutine may use it.
type Log struct {
	path  string
	log   *slog.Logger
	lines chan Line
	lost  atomic.Int64
	ended chan struct{}
	wg    sync.WaitGroup

	file   *os.File // nil if it could not be opened; like looked and cut, only run uses it
	looked time.Time
	cut    bool // the last line in the file is incomplete
}

// Open opens or creates the file, and appends to it.
func Open(path string, log *slog.Logger) (*Log, error) {
	l := &Log{path: path, log: log, lines: make(chan Line, waiting), ended: make(chan struct{}), looked: time.Now()}
	var err error
	if l.file, err = open(path); err != nil {
		return nil, err
	}
	l.wg.Go(l.run)
	return l, nil
}

// open opens the file. If that is an output of the process, the log shares it, because a second opening of a regular
// file would write over the other lines.
func open(path string) (*os.File, error) {
	switch path {
	case "/dev/stdout":
		return os.Stdout, nil
	case "/dev/stderr":
		return os.Stderr, nil
	}
	return os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
}

// Add adds a line with the present time. It does not block.
func (l *Log) Add(line Line) {
	line.Time = time.Now().UTC()
	select {
	case l.lines <- line:
	default:
		l.lost.Add(1)
	}
}

// Close writes the lines that wait, and closes the file. Lines that are added later are lost.
func (l *Log) Close() error {
	close(l.ended)
	l.wg.Wait()
	return l.release()
}

// release closes the file, unless it belongs to the process.
func (l *Log) release() error {
	if l.file == nil || l.file == os.Stdout || l.file == os.Stderr {
		return nil
	}
	return l.file.Close()
}

func (l *Log) run() {
	for {
		select {
		case line := <-l.lines:
			l.append(line)
		case <-l.ended:
			for len(l.lines) > 0 {
				l.append(<-l.lines)
			}
			return
		}
	}
}

// append writes a line, and others that wait.
func (l *Log) append(line Line) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(line) // a buffer takes everything
	count := int64(1)
	for ; len(l.lines) > 0 && text.Len() < collect; count++ {
		_ = encoder.Encode(<-l.lines)
	}
	if lost := l.lost.Swap(0); lost > 0 {
		count += lost
		_ = encoder.Encode(struct {
			Time time.Time `json:"time"`
			Lost int64     `json:"lost"`
		}{time.Now().UTC(), lost})
	}
	if lines, err := l.write(text.Bytes()); err != nil {
		count -= int64(lines)
		l.lost.Add(count)
		l.log.Error("cannot append to the write log; these entries are lost", "file", l.path, "lines", count, "error", err)
	}
}

// write appends to the file, and returns how many lines it has written completely. If the file was renamed or removed, as
// logrotate does, it begins a new one. A full disk may have cut the last line short, so that the next one needs a line end
// before it.
func (l *Log) write(text []byte) (lines int, err error) {
	if l.file == nil || time.Since(l.looked) >= look {
		l.looked = time.Now()
		there, err := os.Stat(l.path)
		var here os.FileInfo
		if err == nil && l.file != nil {
			here, err = l.file.Stat()
		}
		if err != nil || here == nil || !os.SameFile(here, there) {
			next, err := open(l.path)
			if err != nil {
				return 0, err
			}
			_ = l.release() // everything was written
			l.file, l.cut = next, false
		}
	}
	if l.cut {
		if _, err := l.file.WriteString("\n"); err != nil {
			return 0, err
		}
	}
	n, err := l.file.Write(text)
	l.cut = n > 0 && text[n-1] != '\n'
	// A line that lacks only its newline counts as written, because the next write completes it.
	return bytes.Count(text[:min(n+1, len(text))], []byte("\n")), err
}
