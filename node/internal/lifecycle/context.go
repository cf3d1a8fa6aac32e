package lifecycle

import (
	"context"
	"io"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// Tick waits for [timing.UntilTick], and returns false if ctx ends before that.
func Tick(ctx context.Context, period time.Duration) bool {
	return timing.Sleep(ctx, timing.UntilTick(period))
}

// Reader returns a reader that fails with the cause of ctx once ctx is done.
func Reader(ctx context.Context, in io.Reader) io.Reader { return &reader{ctx, in} }

// Writer returns a writer that fails with the cause of ctx once ctx is done.
func Writer(ctx context.Context, out io.Writer) io.Writer { return &writer{ctx, out} }

type reader struct {
	ctx context.Context
	in  io.Reader
}

func (r *reader) Read(b []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, context.Cause(r.ctx)
	}
	return r.in.Read(b)
}

type writer struct {
	ctx context.Context
	out io.Writer
}

func (w *writer) Write(b []byte) (int, error) {
	if w.ctx.Err() != nil {
		return 0, context.Cause(w.ctx)
	}
	return w.out.Write(b)
}
