package service

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/cores"
	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	// restAfter is the amount of work between two pauses. Timers are too imprecise for a pause
	// after each chunk.
	restAfter = 5 * time.Millisecond
	// longestRest limits a pause, because the measured work includes any time for which the process
	// was suspended.
	longestRest = 250 * time.Millisecond
	// streamChunk is how many bytes [Pace.Stream] encodes in one turn.
	streamChunk = 32 << 10
)

// Pace limits the CPU time that bulk reads take in a process: lists, searches, histories, backups,
// and watches that are catching up. Go's scheduler has no priorities, so the only way to protect
// Raft from hundreds of readers is to keep most of them from being runnable.
//
// In one turn, a reader encodes a chunk or skips a few thousand keys. There is a turn for every
// second core, and readers get them in the order of arrival. While readers are waiting, pauses make
// up half of the time, because sending a chunk and collecting its garbage take about as much CPU
// time again. A reader never holds a turn while it waits for its client.
//
// Small lists have as many turns of their own, so that they do not wait for large ones.
//
// Create one with [NewPace].
type Pace struct {
	turns   chan time.Duration // the free turns, each with its work since the last pause
	readers atomic.Int32       // that hold a turn or wait for one
	small   *Pace              // see [Pace.Small]
}

// NewPace returns a Pace to share among all readers of a process.
func NewPace() *Pace {
	turns := cores.Half()
	p := newPace(turns)
	p.small = newPace(turns)
	return p
}

// Small returns the second pace, which all readers of p share for the first bytes of a list.
func (p *Pace) Small() *Pace { return p.small }

func newPace(turns int) *Pace {
	p := &Pace{turns: make(chan time.Duration, turns)}
	for range turns {
		p.turns <- 0
	}
	return p
}

// Take waits for a turn, and returns the function that ends it, which must be called exactly once.
// If ctx is done first, Take returns its cause.
func (p *Pace) Take(ctx context.Context) (release func(), err error) {
	p.readers.Add(1)
	var worked time.Duration
	select {
	case worked = <-p.turns: // a channel serves its receivers in the order of arrival
	case <-ctx.Done():
		p.readers.Add(-1)
		return nil, context.Cause(ctx)
	}
	if worked >= restAfter {
		if int(p.readers.Load()) > cap(p.turns) {
			timing.Sleep(ctx, min(worked, longestRest))
		}
		worked = 0
	}
	began := time.Now()
	release = func() {
		p.readers.Add(-1)
		p.turns <- worked + time.Since(began)
	}
	if ctx.Err() != nil {
		release()
		return nil, context.Cause(ctx)
	}
	return release, nil
}

// Do calls work during one turn. If ctx is done first, it returns its cause.
func (p *Pace) Do(ctx context.Context, work func()) error {
	release, err := p.Take(ctx)
	if err != nil {
		return err
	}
	defer release()
	work()
	return nil
}

// Stream runs encode in turns, and copies its output to out between them. encode must not block,
// except in its writes, and must return once one of them fails.
func (p *Pace) Stream(ctx context.Context, out io.Writer, encode func(io.Writer) error) (err error) {
	w := &pacedWriter{pace: p, ctx: ctx, out: out}
	if w.release, err = p.Take(ctx); err != nil {
		return err
	}
	defer w.endTurn()
	if err := encode(w); err != nil {
		return err
	}
	return w.flush()
}

// pacedWriter collects the output of one turn.
type pacedWriter struct {
	pace    *Pace
	ctx     context.Context
	out     io.Writer
	chunk   []byte
	release func() // nil between turns
	err     error  // of the first failed write
}

func (w *pacedWriter) Write(data []byte) (int, error) {
	if w.err != nil {
		return 0, w.err
	}
	w.chunk = append(w.chunk, data...)
	if len(w.chunk) >= streamChunk && w.flush() == nil {
		w.release, w.err = w.pace.Take(w.ctx)
	}
	return len(data), w.err
}

// flush ends the turn and sends its output.
func (w *pacedWriter) flush() error {
	w.endTurn()
	if w.err == nil && len(w.chunk) > 0 {
		_, w.err = w.out.Write(w.chunk)
		w.chunk = w.chunk[:0]
	}
	return w.err
}

func (w *pacedWriter) endTurn() {
	if w.release != nil {
		w.release()
		w.release = nil
	}
}
