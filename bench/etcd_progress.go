package main

import (
	"context"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const (
	progressInterval = 950 * time.Millisecond  // etcd adds up to a tenth, so the mean is our beacon period
	silenceLimit     = 1800 * time.Millisecond // as in our Go client
)

// etcdProgress is etcd with watches that notice a silent server as quickly as ours do. Its clients
// do not fail over.
var etcdProgress = &store{
	name: "etcd (progress)",
	servers: func(dir string, n int) ([]*member, error) {
		members, err := etcdMembers(dir, n)
		for _, m := range members {
			m.addArgs("--watch-progress-notify-interval", progressInterval.String())
		}
		return members, err
	},
	dial: func(_ context.Context, url string) (client, error) {
		const window = 1 << 20 // unless it is fixed, gRPC follows each notification with a ping to estimate the bandwidth
		c, err := dialEtcd(url, grpc.WithDisableServiceConfig(), grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window))
		return &progressClient{etcdClient: c}, err
	},
}

type progressClient struct {
	*etcdClient
	silent   atomic.Bool // the watch has ended, or its last response is older than silenceLimit
	silenced atomic.Bool // it has been silent since the last call of wasSilent
}

func (c *progressClient) load(ctx context.Context, _ int, received func([]byte)) (keys int, err error) {
	count := func(state *clientv3.GetResponse) { keys = len(state.Kvs) }
	changes, err := c.getAndWatch(clientv3.WithRequireLeader(ctx), fleetPrefix, count, clientv3.WithProgressNotify())
	if err == nil {
		go c.forward(changes, received)
	}
	return keys, err
}

// forward is [forwardEtcd] with a timer that every response resets.
func (c *progressClient) forward(changes clientv3.WatchChan, received func([]byte)) {
	alarm := func() {
		c.silent.Store(true)
		c.silenced.Store(true)
	}
	defer alarm()
	timer := time.AfterFunc(silenceLimit, alarm)
	defer timer.Stop()
	for r := range changes {
		timer.Reset(silenceLimit)
		c.silent.Store(false)
		for _, e := range r.Events {
			received(e.Kv.Value)
		}
	}
}

// wasSilent reports whether the watch was silent at any time since the previous call.
func (c *progressClient) wasSilent() bool { return c.silenced.Swap(c.silent.Load()) }

// silentWatches returns how many clients of [etcdProgress] were silent at any time since the
// previous call.
func (f *fleet) silentWatches() (n int) {
	for _, c := range f.clients {
		if c, ok := c.(*progressClient); ok && c.wasSilent() {
			n++
		}
	}
	return n
}
