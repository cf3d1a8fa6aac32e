package logging

import (
	"bytes"
	"io"
	"sync"
	"time"
)

const (
	maxQueued = 4 << 20               // bytes; the last write may exceed it
	orderWait = 50 * time.Millisecond // how long a write to an empty queue waits for the reader
	stallTime = 2 * time.Second       // a reader that accepts nothing for this long has stalled
	exitStall = 5 * time.Second       // replaces stallTime in [Queue.Flush]
	flushTime = 10 * time.Second      // limit for [Queue.Flush] while the reader makes progress
)

// Queue is a writer for a log whose reader may stall, such as a pipe to a log collector. It is safe
// for concurrent use.
//
// While the reader keeps up, a line is written before Write returns, so it stays in order with
// other output and survives a crash. Otherwise lines are queued. A full queue waits for a slow
// reader, and drops lines only for one that has stalled. Whoever pauses the log on purpose, as in a
// pager, gets the queued lines and then the number of dropped ones.
type Queue struct {
	out    io.Writer
	notice func(out io.Writer, dropped int)

	mu       sync.Mutex
	entries  []entry // drain runs while there are any, and is writing the first
	size     int
	began    time.Time     // start of the write in progress
	progress chan struct{} // closed and replaced after each write
}

// entry is the text of one write, or a gap.
type entry struct {
	text    []byte
	dropped int // lines
}

// NewQueue returns a queue in front of out. notice writes the line that stands in for dropped ones.
func NewQueue(out io.Writer, notice func(out io.Writer, dropped int)) *Queue {
	return &Queue{out: out, notice: notice, progress: make(chan struct{})}
}

// Unqueued returns the writer behind w if w is a [Queue], and otherwise w.
func Unqueued(w io.Writer) io.Writer {
	if q, ok := w.(*Queue); ok {
		return q.out
	}
	return w
}

// Write never fails, because there is nowhere to report an error of the log.
func (q *Queue) Write(text []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.size >= maxQueued {
		if q.untilStall(stallTime) <= 0 {
			if q.entries[len(q.entries)-1].dropped == 0 {
				q.entries = append(q.entries, entry{})
			}
			q.entries[len(q.entries)-1].dropped += max(1, bytes.Count(text, []byte("\n")))
			return len(text), nil
		}
		q.await(q.untilStall(stallTime))
	}
	q.entries = append(q.entries, entry{text: bytes.Clone(text)})
	q.size += len(text)
	if len(q.entries) == 1 {
		q.began = time.Now()
		go q.drain()
		q.await(orderWait)
	}
	return len(text), nil
}

// Flush waits for the queued lines before the process exits. It abandons them, and the goroutine
// that writes them, if the reader accepts nothing for 5 s or takes more than 10 s in all. A
// command's last line often explains its exit, and a child process may have filled the pipe to a
// reader that is merely slow.
func (q *Queue) Flush() { q.flush(exitStall) }

// FlushBriefly is [Queue.Flush] for a node, whose restart should not wait for its log. It gives up
// on a reader after 2 s.
func (q *Queue) FlushBriefly() { q.flush(stallTime) }

func (q *Queue) flush(stall time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.began = time.Now() // a reader that has paused gets a last chance
	for end := q.began.Add(flushTime); len(q.entries) > 0; {
		left := min(q.untilStall(stall), time.Until(end))
		if left <= 0 {
			return
		}
		q.await(left)
	}
}

// untilStall returns the time until the write in progress has taken as long as stall.
func (q *Queue) untilStall(stall time.Duration) time.Duration { return stall - time.Since(q.began) }

// await releases mu until the write in progress finishes, but no longer than limit.
func (q *Queue) await(limit time.Duration) {
	progress, timeout := q.progress, time.After(limit)
	q.mu.Unlock()
	defer q.mu.Lock()
	select {
	case <-progress:
	case <-timeout:
	}
}

func (q *Queue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.entries) > 0 {
		e := q.entries[0]
		q.mu.Unlock()
		if e.dropped > 0 {
			q.notice(q.out, e.dropped)
		} else {
			q.out.Write(e.text)
		}
		q.mu.Lock()
		q.entries[0] = entry{}
		q.entries, q.size, q.began = q.entries[1:], q.size-len(e.text), time.Now()
		close(q.progress)
		q.progress = make(chan struct{})
	}
}
