package nats

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/clusterid"
)

// mirrorKeys is the maximum number of keys of a mirror.
const mirrorKeys = 1 << 24

// Mirror returns a copy of the keys that match pattern, kept up to date by a [Watch]. It returns when the
// copy is complete, and waits for a node if necessary. The context limits only that wait.
//
// The mirror survives what a Watch survives. During an outage, [fanout.Mirror.Stale] reports why it may be
// out of date. If the nodes belong to another cluster, the mirror adopts its keys. If that cluster lacks most
// of them, however, the mirror also keeps its own, because a node may have been started with the wrong data
// directory.
//
// The initial values share memory, about 64 KiB at a time, which is freed when all of them have been replaced.
//
// A change appears about a millisecond after its write is acknowledged. If the pattern matches only part of a
// batch, the mirror cannot tell whether the rest was lost, so it asks a node first. That takes up to 100 ms.
//
// The mirror never shows part of a batch, and it moves from one state of the store to a later one. Whenever
// events may be missing, it keeps its state until it has caught up: after a reconnect, while no beacon
// arrives, after a missed beacon or a reset, and when an event does not follow the previous change of its
// key.
//
// One kind of loss cannot be detected immediately: all matching events of a revision are lost while the
// client stays connected, as when a route between NATS servers breaks. The mirror then shows later revisions
// that change only other keys, without the lost one. This lasts until one of the lost keys changes again or a
// beacon announces the loss, usually within a second, and at most until the next verification; see
// [ClientOptions.Verify]. Likewise, writes that directly follow a restore can appear on top of the old state
// until the beacon that announces the restore arrives.
func (c *Client) Mirror(ctx context.Context, pattern string) (*fanout.Mirror, error) {
	return newMirror(ctx, func(ctx context.Context, m *fanout.MirrorWriter) error {
		w, err := c.watchSoon(ctx, m, pattern)
		if err != nil {
			return err
		}
		defer w.Stop()
		m.Stale(nil)
		m.OnWait(w.ask)
		return (&mirrorFeed{MirrorWriter: m, watch: w}).run(ctx)
	})
}

// watchSoon returns the watch of a mirror. It waits for a broker as long as ctx allows.
func (c *Client) watchSoon(ctx context.Context, m *fanout.MirrorWriter, pattern string) (*Watch, error) {
	for {
		if c.o.Conn != nil && !c.o.Conn.IsConnected() {
			m.Stale(errors.New("nats: not connected to a NATS server"))
		}
		w, err := c.watch(ctx, pattern, WatchOptions{MaxKeys: mirrorKeys, KeepKeys: true}, true)
		if late := errors.Is(err, nats.ErrConnectionReconnecting) || errors.Is(err, context.DeadlineExceeded); !late || ctx.Err() != nil {
			return w, err
		}
		m.Stale(err)
	}
}

// mirrorRoom is how many changes a mirror applies before it commits them, if more are waiting.
const mirrorRoom = 256

// mirrorFeed applies the updates of a watch to a mirror, and commits them where the watch marks a complete state; see
// [gate].
type mirrorFeed struct {
	*fanout.MirrorWriter
	watch    *Watch
	complete bool   // the applied changes add up to the store's state at revision
	revision uint64 // valid while complete
	unseen   int    // number of updates since the last commit
}

func (f *mirrorFeed) run(ctx context.Context) error {
	for {
		u, ok, err := f.watch.take()
		if !ok {
			f.show()
		}
		if !ok && err == nil {
			u, err = f.watch.Next(ctx)
		}
		if err != nil {
			return err
		}
		switch u.Kind {
		case Changed:
			if u.Asked {
				clusterid.ReportProgress(ctx)
				f.show() // the rest of the reply may take a long time
			}
			f.Apply(u.Event)
			f.complete, f.revision = u.Revision != 0, u.Revision
			f.unseen++
		case answered:
			clusterid.Report(ctx, f.watch.answeredBy())
			f.complete, f.revision = true, u.Revision
			f.unseen++
		case Stale:
			f.show()
			f.Stale(errors.New(u.Cause))
		case Fresh:
			f.show()
			f.Stale(nil)
		}
		if f.unseen >= mirrorRoom {
			f.show()
		}
	}
}

// show commits the applied changes if they add up to a complete state.
func (f *mirrorFeed) show() {
	if f.unseen > 0 && f.complete {
		f.Commit(f.revision)
		f.unseen = 0
	}
}
