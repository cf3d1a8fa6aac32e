package logging

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// pausingReader calls pause before it accepts each write.
type pausingReader struct {
	text  strings.Builder
	pause func()
}

func (r *pausingReader) Write(p []byte) (int, error) {
	r.pause()
	return r.text.Write(p)
}

func queueFor(pause func()) (*Queue, *strings.Builder) {
	r := &pausingReader{pause: pause}
	return NewQueue(r, func(w io.Writer, dropped int) { fmt.Fprintln(w, "dropped", dropped) }), &r.text
}

const linesPerQueue = maxQueued >> 10

// writeLines writes numbered lines of 1 KiB, and returns them.
func writeLines(w io.Writer, count int) string {
	var all strings.Builder
	for i := range count {
		fmt.Fprintf(io.MultiWriter(w, &all), "%1023d\n", i)
	}
	return all.String()
}

func TestQueueCountsLinesDroppedForStalledReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		q, got := queueFor(func() { <-resume })
		began := time.Now()
		want := writeLines(q, linesPerQueue) + "dropped 7\nlater\n"
		if took := time.Since(began); took != orderWait {
			t.Errorf("filling the queue took %v; want %v", took, orderWait)
		}
		writeLines(q, 7)
		q.FlushBriefly()
		if took := time.Since(began); took != 2*stallTime {
			t.Errorf("overflowing and flushing took %v; want %v", took, 2*stallTime)
		}
		close(resume)
		synctest.Wait()
		fmt.Fprintln(q, "later") // written before it returns
		if got.String() != want {
			t.Errorf("read %d bytes that end in %q; want %d with the count", got.Len(), got.String()[got.Len()-30:], len(want))
		}
	})
}

func TestQueueLosesNothingForSlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, got := queueFor(func() { time.Sleep(stallTime / 2) })
		want := writeLines(q, 5)
		q.Flush()
		if got.String() != want {
			t.Errorf("read %d bytes after a flush; want %d", got.Len(), len(want))
		}
		want += writeLines(q, 2*linesPerQueue)
		began := time.Now()
		q.Flush()
		if took := time.Since(began); took != flushTime {
			t.Errorf("flushing a full queue took %v; want %v", took, flushTime)
		}
		time.Sleep(linesPerQueue * stallTime)
		q.Flush()
		if got.String() != want {
			t.Errorf("read %d bytes; want %d in order", got.Len(), len(want))
		}
	})
}

// TestFlushOutlastsSlowReader: a log shipper that takes seconds per upload still gets a command's
// last line.
func TestFlushOutlastsSlowReader(t *testing.T) {
	for _, c := range []struct {
		pause, took time.Duration
		want        string
	}{
		{4 * time.Second, 4*time.Second - orderWait, "the lock was lost\n"},
		{time.Hour, 5 * time.Second, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			q, got := queueFor(func() { time.Sleep(c.pause) })
			fmt.Fprintln(q, "the lock was lost")
			began := time.Now()
			q.Flush()
			if took := time.Since(began); took != c.took || c.want != "" && got.String() != c.want {
				t.Errorf("with a pause of %v, the flush took %v; want %v and %q", c.pause, took, c.took, c.want)
			}
			time.Sleep(c.pause) // lets the queue's goroutine finish
		})
	}
}
