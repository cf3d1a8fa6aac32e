package embedded_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/inside"
)

// asInGuide undoes the harness's timings, which skip most of a bootstrap, and follows "Embed a
// cluster" in docs/guide/in-process.md.
func asInGuide(c *node.Config) {
	*clustertest.Tuning(c), c.ElectionTimeout, c.Raft = inside.Tuning{}, 0, ""
	for _, address := range c.Peers {
		c.AutoJoin = append(c.AutoJoin, address)
	}
	off(c)
}

// TestWatchInNewCluster: with every timing at its default, each node can watch and read immediately
// after Start, if the cluster forms within the time for which the calls wait.
func TestWatchInNewCluster(t *testing.T) {
	t.Parallel()
	var nodes []*node.Node
	var watchers [3]*fanout.Watcher
	wait.InTime(t, "forming the cluster", membership.ChangeTimeout/2, func() (time.Duration, error) { // the reads need the rest
		for _, n := range nodes {
			clustertest.Stop(t, n)
		}
		began := time.Now()
		wait.Eventually(t, "the cluster's ports are free", func() bool {
			nodes = clustertest.TryStartCluster(t, len(watchers), asInGuide)
			return nodes != nil
		})
		ctx, results := t.Context(), make(chan error, 3*len(nodes))
		for i, n := range nodes {
			for name, call := range map[string]func() error{
				"Watch":    func() (err error) { watchers[i], err = n.Watch(ctx, "app.>", fanout.WithInitial()); return err },
				"List":     func() error { _, err := n.List(ctx, "app.>", node.Stale(0)); return err },
				"WatchKey": func() error { _, err := n.WatchKey(ctx, "app.color", fanout.WithInitial()); return err },
			} {
				go func() {
					err := call()
					if err != nil {
						err = fmt.Errorf("%s on %s: %w", name, n.ID(), err)
					}
					results <- err
				}()
			}
		}
		took := time.Since(began)
		wait.Eventually(t, "the reads return", func() bool {
			if slices.ContainsFunc(nodes, func(n *node.Node) bool { return n.Leader() == "" }) {
				took = time.Since(began)
			}
			return len(results) == cap(results)
		})
		for range cap(results) {
			if err := <-results; err != nil {
				return took, err
			}
		}
		return took, nil
	})
	client, err := nodes[0].Client()
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Put(wait.Bounded(t), "app.color", []byte("blue")); err != nil {
		t.Fatal(err)
	}
	for i, w := range watchers {
		first, second := clustertest.Next(t, w), clustertest.Next(t, w)
		if first.Op != fanout.Progress || string(second.Value) != "blue" {
			t.Errorf("%s received %v and %v; want the end of the initial keys, and the put", nodes[i].ID(), first, second)
		}
	}
}

// TestWatchWithoutPeers: if the cluster does not form, the error says what the node is waiting for,
// and how to wait longer.
func TestWatchWithoutPeers(t *testing.T) {
	t.Parallel()
	c := clustertest.BootstrapConfigs(t, 3)[0]
	c.ElectionTimeout, clustertest.Tuning(&c).ChangeTimeout = 0, time.Second
	n := clustertest.Start(t, c)
	wait.Eventually(t, "the node misses its peers", func() bool { return strings.Contains(clustertest.Inside(n).Unready(), "n2, n3") })
	_, err := n.Watch(wait.Bounded(t), "app.>", fanout.WithInitial())
	errstest.OneLine(t, err, node.ErrBehind, "n2, n3", "Node.WaitReady")
}

// TestMissingJoinRoutes: the nodes learn each other's route addresses over the Raft port, and dial
// them, even with NATS off.
func TestMissingJoinRoutes(t *testing.T) {
	t.Parallel()
	var nodes []*node.Node
	wait.Eventually(t, "the cluster's ports are free", func() bool {
		nodes = clustertest.TryStartCluster(t, 3, off, func(c *node.Config) { c.JoinRoutes, c.ElectionTimeout = nil, 0 })
		return nodes != nil
	})
	for _, n := range nodes {
		wait.Eventually(t, "/readyz of "+n.ID()+" succeeds", func() bool {
			w := httptest.NewRecorder()
			n.AdminHandler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "/readyz", nil))
			return w.Code == http.StatusOK
		})
	}
}
