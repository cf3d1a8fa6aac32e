package nats

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"weak"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// bundledMirror is a mirror that gets each batch as one bundle from the test.
type bundledMirror struct {
	*fanout.Mirror
	t        *testing.T
	w        *Watch
	revision uint64
	want     map[string]string
	bundles  map[weak.Pointer[byte]]int // the size of each
}

func startBundledMirror(t *testing.T) *bundledMirror {
	m := &bundledMirror{t: t, w: mirrorKind.start(t, ">"), revision: 10, want: map[string]string{}, bundles: map[weak.Pointer[byte]]int{}}
	m.w.reply(m.revision)
	var err error
	m.Mirror, err = fanout.NewMirror(t.Context(), func(ctx context.Context, w *fanout.MirrorWriter) error {
		return (&mirrorFeed{MirrorWriter: w, watch: m.w, progress: func() {}}).run(ctx)
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	return m
}

// batch changes the n keys from first on, and waits until the mirror shows that.
func (m *bundledMirror) batch(op fanout.Op, first, n int) {
	m.revision++
	var data []byte
	for i := range n {
		e := fanout.Event{Op: op, Key: fmt.Sprint("k", first+i), Revision: m.revision, Batch: uint32(i), BatchSize: uint32(n)}
		if op == fanout.Put {
			m.want[e.Key] = fmt.Sprint(e.Key, "@", e.Revision, strings.Repeat(".", 500))
			e.Value = []byte(m.want[e.Key])
		} else {
			delete(m.want, e.Key)
		}
		data = protocol.AppendEvent(data, &e)
	}
	m.bundles[weak.Make(&data[0])] = len(data)
	m.w.sub.feed.receiveBundle(&natsgo.Msg{Subject: "_watch_bundles.all", Reply: fmt.Sprint(m.revision - 1), Data: data})
	if err := m.Wait(m.t.Context(), m.revision); err != nil {
		m.t.Fatal(err)
	}
}

// retained returns the bytes of the bundles that are still in memory.
func (m *bundledMirror) retained() (bytes int) {
	runtime.GC()
	for bundle, size := range m.bundles {
		if bundle.Value() != nil {
			bytes += size
		}
	}
	return bytes
}

// TestMirrorReleasesReplacedBatches leaves one key of each batch. No bundle may stay in memory,
// even if a loop over Changes keeps every event.
func TestMirrorReleasesReplacedBatches(t *testing.T) {
	t.Parallel()
	const size, batches = 64, 60
	for name, step := range map[string]func(m *bundledMirror, i int){
		"overwritten": func(m *bundledMirror, i int) { m.batch(fanout.Put, i, size) },
		"deleted": func(m *bundledMirror, i int) {
			m.batch(fanout.Put, i*size, size)
			if i == batches-1 {
				for j := range batches {
					m.batch(fanout.Delete, j*size+1, size-1)
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := startBundledMirror(t)
			var kept []*fanout.Event
			i := 0
			for changes := range m.Changes(t.Context()) {
				if kept = append(kept, changes...); i == batches {
					break
				}
				step(m, i)
				i++
			}
			for key, want := range m.want {
				if got, _ := m.Get(key); string(got) != want {
					t.Fatalf("Get(%q) = %.20q, want %.20q", key, got, want)
				}
			}
			if got := m.retained(); got > 0 || m.State().Len() != len(m.want) {
				t.Errorf("%d keys keep %d bytes of bundles, want %d keys and no bundle", m.State().Len(), got, len(m.want))
			}
			runtime.KeepAlive(kept)
		})
	}
}
