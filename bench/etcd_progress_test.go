package main

import (
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestSilentWatchesAreCounted checks that missing progress notifications cannot pass for a cheap
// idle fleet.
func TestSilentWatchesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, changes := &progressClient{}, make(chan clientv3.WatchResponse)
		f := &fleet{clients: []client{c}}
		go c.forward(changes, nil)
		notify := func() {
			for range 3 {
				time.Sleep(progressInterval)
				changes <- clientv3.WatchResponse{}
			}
		}
		pause := func() { time.Sleep(silenceLimit) }
		for _, period := range []struct {
			name string
			pass func()
			want int
		}{
			{"notifications arrive", notify, 0},
			{"they stop", pause, 1},
			{"they are still missing", pause, 1},
			{"they resume", notify, 1},
			{"they keep arriving", notify, 0},
			{"the watch ends", func() { close(changes) }, 1},
		} {
			period.pass()
			synctest.Wait()
			if got := f.silentWatches(); got != period.want {
				t.Errorf("%s: %d silent watches; want %d", period.name, got, period.want)
			}
		}
	})
}
