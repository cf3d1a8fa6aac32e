// Package writelog records who changed which key, as one line of JSON per change. Writers never
// wait for the file. If it cannot keep up, lines are dropped, and the file records how many. Write
// errors also go to the node's log.
package writelog

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Line is one change to a key.
type Line struct {
	Time     time.Time `json:"time"`
	User     string    `json:"user,omitempty"`    // the HTTP user
	Address  string    `json:"address,omitempty"` // the HTTP client's address
	Reply    string    `json:"reply,omitempty"`   // the NATS reply subject
	Author   string    `json:"author,omitempty"`  // the client's claim, unless Verified
	Verified bool      `json:"verified,omitempty"`
	Op       string    `json:"op"`
	Key      string    `json:"key,omitempty"`   // its subject form; empty after a restore, which replaces all keys
	Purge    bool      `json:"purge,omitempty"` // the delete also dropped the key's history
	Revision uint64    `json:"revision"`
}

const (
	queueSize  = 1 << 16  // lines that may be queued
	batchBytes = 64 << 10 // bytes per write

	// rotationTime is how long logrotate gets to create the next file and change its owner. If this
	// process created the file first, logrotate would move it aside, and its lines would be in none
	// of the rotated files.
	rotationTime = 200 * time.Millisecond
	retryPause   = time.Second // after an attempt to open the next file has not helped
)

// Log is an open write log. It is safe for concurrent use.
type Log struct {
	path  string
	log   *slog.Logger
	lines chan Line
	lost  atomic.Int64
	ended chan struct{}
	wg    sync.WaitGroup

	file    *os.File    // only run uses this and the following fields
	info    os.FileInfo // identifies file
	retryAt time.Time   // until then, the next file is not opened
	cut     bool        // the last line in the file is incomplete
}

// Open opens or creates the file, and appends to it.
func Open(path string, log *slog.Logger) (*Log, error) {
	l := &Log{path: path, log: log, lines: make(chan Line, queueSize), ended: make(chan struct{})}
	if err := l.reopen(); err != nil {
		return nil, err
	}
	l.wg.Go(l.run)
	return l, nil
}

// reopen continues with the file that is now at the path. After an error, the previous one stays in
// use.
func (l *Log) reopen() error {
	next, err := open(l.path)
	if err != nil {
		return err
	}
	_ = l.release() // everything was written
	l.file, l.cut = next, false
	l.info, _ = next.Stat() // without it, the file counts as rotated
	return nil
}

// open opens the file. For stdout and stderr it reuses the process's descriptor, because if that is
// a regular file, a second descriptor would overwrite the other output.
func open(path string) (*os.File, error) {
	switch path {
	case "/dev/stdout":
		return os.Stdout, nil
	case "/dev/stderr":
		return os.Stderr, nil
	}
	return os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
}

// Add queues a line with the current time. It does not block.
func (l *Log) Add(line Line) {
	line.Time = time.Now().UTC()
	select {
	case l.lines <- line:
	default:
		l.lost.Add(1)
	}
}

// Close writes the queued lines, and closes the file. Lines added later are lost.
func (l *Log) Close() error {
	close(l.ended)
	l.wg.Wait()
	return l.release()
}

// release closes the file, unless it is stdout or stderr.
func (l *Log) release() error {
	if l.file == nil || l.isStandard() {
		return nil
	}
	return l.file.Close()
}

// isStandard reports whether the file is stdout or stderr, which the log neither closes nor
// reopens.
func (l *Log) isStandard() bool { return l.file == os.Stdout || l.file == os.Stderr }

func (l *Log) run() {
	for {
		select {
		case line := <-l.lines:
			l.append(line)
		case <-l.ended:
			for len(l.lines) > 0 {
				l.append(<-l.lines)
			}
			if l.lost.Load() > 0 { // no later line will carry the count
				l.retryAt = time.Time{}
				l.flush(new(bytes.Buffer), 0)
			}
			return
		}
	}
}

// append writes a line, together with any others that are queued.
func (l *Log) append(line Line) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(line) // writing to a buffer cannot fail
	count := int64(1)
	for ; len(l.lines) > 0 && text.Len() < batchBytes; count++ {
		_ = encoder.Encode(<-l.lines)
	}
	l.flush(&text, count)
}

// flush writes text, which holds count lines, and the number of lines that were lost before.
func (l *Log) flush(text *bytes.Buffer, count int64) {
	if lost := l.lost.Swap(0); lost > 0 {
		count += lost
		_ = json.NewEncoder(text).Encode(struct {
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

// write appends to the file, and returns how many complete lines it wrote. If a full disk truncated
// the last line, it first writes the missing newline.
func (l *Log) write(text []byte) (lines int, err error) {
	if err := l.followRotation(); err != nil {
		return 0, err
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

// followRotation switches to a new file if the open one was renamed or removed. It runs before
// every write, because logrotate may compress and delete the old file immediately.
//
// If the next file cannot be opened, the rotated one stays in use, but only until it is deleted.
// Lines then count as lost.
func (l *Log) followRotation() error {
	if l.isStandard() || !l.rotated() {
		return nil
	}
	if !time.Now().Before(l.retryAt) {
		time.Sleep(rotationTime)
		err := l.reopen()
		if !l.rotated() {
			return nil
		}
		l.retryAt = time.Now().Add(retryPause) // pausing before every write would overflow the queue
		if err != nil && isDeleted(l.file) {
			return err
		}
		if err != nil {
			l.log.Error("cannot open the next write log; appending to the rotated one", "file", l.path, "error", err)
		}
	}
	if isDeleted(l.file) {
		return errors.New("the file was deleted, and the next one could not be opened")
	}
	return nil
}

// rotated reports whether the path no longer leads to the open file.
func (l *Log) rotated() bool {
	info, err := os.Stat(l.path)
	return err != nil || !os.SameFile(l.info, info)
}
