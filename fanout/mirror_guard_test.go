package fanout_test

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// commitState returns a step that commits these keys, each with the cluster's ID as its value.
func commitState(cluster, keys string) func(*fanout.MirrorWriter) {
	return func(w *fanout.MirrorWriter) {
		for _, key := range strings.Split("abcxyz", "") {
			if strings.Contains(keys, key) {
				w.Apply(&fanout.Event{Op: fanout.Put, Key: key, Value: []byte(cluster), Revision: 1})
			} else {
				w.Apply(&fanout.Event{Op: fanout.Delete, Key: key, Revision: 1})
			}
		}
		w.SetClusterID(cluster)
		w.Commit(1)
	}
}

func wantState(t *testing.T, m *fanout.Mirror, cluster, keys string, stale error) {
	t.Helper()
	synctest.Wait()
	want := make(map[string]string)
	for _, key := range keys {
		want[string(key)] = cluster
	}
	if s := m.State(); !maps.Equal(contents(s), want) || s.ClusterID() != cluster || !errors.Is(m.Stale(), stale) {
		t.Fatalf("the mirror shows %v of cluster %q, and Stale = %v; want %v of %q, and %v", contents(s), s.ClusterID(), m.Stale(), want, cluster, stale)
	}
}

// TestNoStateHasKeysOfTwoClusters: while another cluster lacks most of the keys, the old state stays
// whole and is stale. Then the new one replaces it in one step.
func TestNoStateHasKeysOfTwoClusters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, feed := fedMirror(t)
		feed(commitState("old", "abc"))
		wantState(t, m, "old", "abc", nil)
		next, stop := iter.Pull(m.Changes(t.Context()))
		defer stop()
		next()
		expect := stalenessOf(t.Context(), t, m)
		expect("<nil>")

		for _, keys := range []string{"", "a", "xy"} {
			feed(commitState("new", keys))
			feed(markStale(nil))
			wantState(t, m, "old", "abc", clusterid.ErrLacksMost)
		}
		expect(clusterid.ErrLacksMost.Error())
		feed(commitState("new", "ax"))
		wantState(t, m, "new", "ax", nil)
		expect("<nil>")
		changes, _ := next()
		var got []string
		for _, e := range changes {
			got = append(got, fmt.Sprintf("%s %s %s>%s", e.Op, e.Key, e.PrevValue, e.Value))
		}
		if want := []string{"put a old>new", "delete b old>", "delete c old>", "put x >new"}; !slices.Equal(got, want) {
			t.Errorf("the loop received %q, want %q", got, want)
		}
	})
}

// TestOwnClusterEndsARefusal: the mirror's own cluster may lack any number of keys.
func TestOwnClusterEndsARefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, feed := fedMirror(t)
		feed(commitState("old", "abc"))
		feed(commitState("new", "x"))
		feed(commitState("old", "a"))
		wantState(t, m, "old", "a", nil)
	})
}

// TestMirrorOutlivesItsFeeds: a mirror shows the states and the staleness of each feed that it takes
// over, and is stale in between.
func TestMirrorOutlivesItsFeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, feed := fedMirror(t)
		takeOver := func(source *fanout.Mirror, want error) func(*fanout.MirrorWriter) {
			return func(w *fanout.MirrorWriter) {
				accept := func(_, _ *fanout.State, _ error) error { return nil }
				if err := fanout.Internal(private.Key{}).TakeOver(t.Context(), w, source, nil, accept); !errors.Is(err, want) {
					t.Errorf("TakeOver = %v, want %v", err, want)
				}
			}
		}
		feed(markStale(errors.New("cached")))
		synctest.Wait()
		expect := stalenessOf(t.Context(), t, m)
		expect("cached")
		for _, cluster := range []string{"first", "second"} {
			source, feedSource := fedMirror(t)
			feedSource(commitState(cluster, "abc"))
			synctest.Wait()
			feed(takeOver(source, fanout.ErrClosed))
			expect("<nil>")
			wantState(t, m, cluster, "abc", nil)
			wantState(t, source, "", "", fanout.ErrBadOption)

			feedSource(commitState(cluster, "x"))
			wantState(t, m, cluster, "x", nil)
			feedSource(markStale(errors.New("no leader")))
			expect("no leader")
			source.Close()
			expect(fanout.ErrClosed.Error())
			feed(takeOver(source, fanout.ErrBadOption))
		}
	})
}

// TestRefusalKeepsUpWithAnImport: a rebuilt cluster gets its keys back one at a time. If each refusal
// compared the keys, this would take minutes.
func TestRefusalKeepsUpWithAnImport(t *testing.T) {
	const keys = 100_000
	load := func(cluster string, n int, after func(*fanout.MirrorWriter)) func(*fanout.MirrorWriter) {
		return func(w *fanout.MirrorWriter) {
			w.Restart()
			w.SetClusterID(cluster)
			for i := 0; i < n && t.Context().Err() == nil; i++ {
				w.Apply(&fanout.Event{Op: fanout.Put, Key: fmt.Sprintf("%06d", i), Revision: 1})
				after(w)
			}
			w.Commit(1)
		}
	}
	m, feed := fedMirror(t)
	feed(load("old", keys, func(*fanout.MirrorWriter) {}))
	feed(load("new", keys/2, func(w *fanout.MirrorWriter) { w.Commit(1) }))
	wait.Eventually(t, "the mirror shows the new cluster", func() bool { return m.State().ClusterID() == "new" })
}
