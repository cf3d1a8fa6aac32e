package nats

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/clusterid"
)

// batchTime is how long a mirror waits for the rest of a batch before it asks whether there is more.
const batchTime = 20 * time.Millisecond

// mirrorKeys is the maximum number of keys of a mirror.
const mirrorKeys = 1 << 24

// Mirror returns a copy of the keys that match pattern, which keeps itself current with a [Watch]. It returns when
// the copy is complete, and waits for a node if necessary. The context limits only the time until then.
//
// The mirror survives what a Watch survives. Meanwhile [fanout.Mirror.Stale] tells why it may not be current. If the
// nodes belong to another cluster, the mirror takes its keys. But if that cluster lacks more than it has, the mirror
// also keeps its own: perhaps a node was started with the wrong data directory.
//
// A change appears about a millisecond after its write was answered. If the pattern matches only a part of a batch, it
// takes up to 25 ms, because the mirror has to find out that there is no more. If messages are lost, it may take
// a second until the mirror notices, and the rest of a batch appears only then.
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
			m.Stale(errors.New("nats: there is no connection to a broker"))
		}
		w, err := c.watch(ctx, pattern, WatchOptions{MaxKeys: mirrorKeys, KeepKeys: true}, true)
		if late := errors.Is(err, nats.ErrConnectionReconnecting) || errors.Is(err, context.DeadlineExceeded); !late || ctx.Err() != nil {
			return w, err
		}
		m.Stale(err)
	}
}

// mirrorFeed brings the updates of a watch into a mirror. It applies each at once, but lets readers see them only when
// they are whole.
type mirrorFeed struct {
	*fanout.MirrorWriter
	watch    *Watch
	revision uint64 // highest one that was applied
	batch    int    // number of its changes that were applied, if there may be more; otherwise 0
	answer   bool   // an answer is being applied
	unseen   int    // number of changes, and of later revisions, that readers do not see yet
}

// mirrorRoom is how many changes readers see at once if more are waiting.
const mirrorRoom = 256

func (f *mirrorFeed) run(ctx context.Context) error {
	f.answer = true // the initial state
	for {
		u, ok, err := f.watch.take()
		if !ok && err == nil {
			f.show()
			u, err = f.next(ctx)
		}
		if err != nil {
			return err
		}
		switch u.Kind {
		case Changed:
			f.change(u)
		case answered:
			f.answer = false
			clusterid.Report(ctx, f.watch.answeredBy())
			if f.batch > 0 && u.Revision >= f.revision {
				f.batch = 0 // what was asked for includes the rest
			}
			f.revision = max(u.Revision, u.Range.To)
			f.unseen++ // the new revision
		case restarted:
			f.batch, f.answer = 0, true // no rest comes, but an answer
		case Stale:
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

// next waits for an update. If the rest of a batch does not come soon, it asks for it.
func (f *mirrorFeed) next(ctx context.Context) (Update, error) {
	for f.batch > 0 {
		soon, cancel := context.WithTimeout(ctx, batchTime)
		u, err := f.watch.Next(soon)
		cancel()
		if ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) {
			return u, err
		}
		f.watch.ask()
	}
	return f.watch.Next(ctx)
}

func (f *mirrorFeed) change(u Update) {
	e := u.Event
	if f.batch > 0 && e.Revision != f.revision && !u.Asked {
		f.batch = 0 // a later event has come, so the pattern matches no more of the batch
		f.show()
	}
	f.Apply(e)
	f.unseen++
	switch {
	case u.Asked:
		f.answer = true
	case e.BatchSize > 1 && f.batch+1 < int(e.BatchSize):
		f.batch++
		f.revision = e.Revision
	default:
		f.batch, f.revision = 0, e.Revision
	}
}

// show lets readers see what was applied, if it is whole.
func (f *mirrorFeed) show() {
	if f.unseen > 0 && f.batch == 0 && !f.answer {
		f.Commit(f.revision)
		f.unseen = 0
	}
}
