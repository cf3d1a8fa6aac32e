//go:build released

package e2e

import (
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

func init() {
	if underTest != 0 && releases[underTest-1].version != "0.13" { // the last release without the search
		deselected = append(deselected, "^TestRejoinUnderAReleasedLeader$")
	}
}

// TestRejoinUnderAReleasedLeader: a former leader of this version drops its uncommitted entries
// after few requests, because the search needs nothing new from the leader.
func TestRejoinUnderAReleasedLeader(t *testing.T) {
	t.Parallel()
	const uncommitted = 300
	m, current := newMachines(t), filepath.Join(bin, "node")
	link := faultnet.NewLink(t, m.Raft[0], faultnet.Recording)
	m.Peers[0] = link.Addr()
	programs := []string{current, released(t, "node"), released(t, "node")}
	nodes := make([]node, len(programs))
	start := func(timeout string, which ...int) {
		for _, i := range which {
			nodes[i] = m.start(programs[i], i, "--election-timeout", timeout, "--raft-advertise", m.Peers[i])
		}
		for _, i := range which {
			m.awaitReady(i)
		}
	}
	start("3s", 0, 1, 2) // a lease that outlasts the burst
	run(t, filepath.Join(bin, "watchcast"), "transfer", "n1", "--http", m.HTTP[0])
	nodes[0].mustPut("common", "v")
	conn := natstest.Connect(t, nodes[0].url)
	nodes[1].Kill()
	nodes[2].Kill()
	for range uncommitted {
		if err := conn.PublishRequest("kv.put.uncommitted", "_INBOX.unread", nil); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "n1 steps down", func() bool { return strings.Contains(nodes[0].output(), "failed to contact quorum") })
	nodes[0].Kill()

	start("1s", 1, 2)
	writer := nodes[1].client()
	var puts sync.WaitGroup
	for range uncommitted {
		puts.Go(func() {
			if _, err := writer.Put(t.Context(), "later", nil); err != nil {
				t.Error(err)
			}
		})
	}
	puts.Wait()
	for _, to := range []string{"n2", "n3"} { // only a leader that is elected after these entries has to search
		run(t, filepath.Join(bin, "watchcast"), "transfer", to, "--http", m.HTTP[1])
	}
	before := link.Sent()
	start("1s", 0)
	status := func(key string) int {
		resp, err := http.Get("http://" + m.HTTP[0] + "/v1/kv/" + key + "?stale")
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		return resp.StatusCode
	}
	eventually(t, "n1 has the later entries", func() bool { return status("later") == http.StatusOK })
	if common, dropped := status("common"), status("uncommitted"); common != http.StatusOK || dropped != http.StatusNotFound {
		t.Errorf("n1 responds with %d for a committed key and %d for an uncommitted one, want 200 and 404", common, dropped)
	}
	sent := link.Sent() - before
	t.Logf("n1 was sent %d bytes", sent)
	if sent > 2<<20 {
		t.Error("that is over 2 MiB, so the leader has backed up one entry at a time")
	}
}
