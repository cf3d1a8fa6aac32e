package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

var (
	watchcast = &store{name: "Watchcast", servers: watchcastNodes, dial: dialWatchcast, leader: watchcastLeader, term: watchcastTerm}

	watchcastTLS = &store{name: "Watchcast (TLS)", servers: secureNodes, dial: dialWatchcast, leader: watchcastLeader, term: watchcastTerm}

	watchcastExternal = &store{name: "Watchcast (external NATS)", servers: externalNodes, dial: dialWatchcast, leader: watchcastLeader, term: watchcastTerm}

	// watchcastSlow is Watchcast as it is configured for a large fleet.
	watchcastSlow = &store{name: "Watchcast (10 s beacons)", servers: slowBeaconNodes, dial: dialWatchcast, leader: watchcastLeader, term: watchcastTerm}

	// watchcastMirror is Watchcast with clients that keep all values in a mirror.
	watchcastMirror = &store{
		name:    "Watchcast (Mirror)",
		servers: watchcastNodes,
		term:    watchcastTerm,
		dial: func(ctx context.Context, url string) (client, error) {
			c, err := dialWatchcast(ctx, url)
			return mirrorClient{c.(watchcastClient)}, err
		},
	}

	// watchcastReplay is Watchcast with clients that use WatchFrom.
	watchcastReplay = &store{
		name:    "Watchcast (WatchFrom)",
		servers: watchcastNodes,
		term:    watchcastTerm,
		dial: func(ctx context.Context, url string) (client, error) {
			c, err := dialWatchcast(ctx, url)
			return replayClient{c.(watchcastClient)}, err
		},
	}

	// watchcastPlain is Watchcast with plain NATS clients.
	watchcastPlain = &store{
		name:    "Watchcast (plain clients)",
		servers: watchcastNodes,
		dial: func(_ context.Context, url string) (client, error) {
			s, err := dialSubscriber(url)
			return plainClient{s}, err
		},
	}
)

// watchcastNodes returns the nodes of a Watchcast cluster.
func watchcastNodes(dir string, n int) ([]*member, error) {
	addrs, err := freeAddresses(4 * n)
	if err != nil {
		return nil, err
	}
	clients, https, rafts, routes := addrs[:n], addrs[n:2*n], addrs[2*n:3*n], addrs[3*n:]
	members := make([]*member, n)
	peers := make([]string, n)
	for i := range members {
		id := memberID(i)
		peers[i] = id + "=" + rafts[i]
		members[i] = serverMember(id, "nats://"+clients[i], "http://"+https[i]+"/readyz", "watchcast", func() []string {
			args := []string{"--id", id, "--data", filepath.Join(dir, id), "--nats", clients[i], "--http", https[i]}
			if n > 1 {
				args = append(args, "--raft", rafts[i], "--routes", routes[i], "--peers", strings.Join(peers, ","),
					"--join-routes", strings.Join(routes, ","), "--cluster-secret", "measured")
			}
			return args
		})
	}
	return members, nil
}

// externalNodes returns the nodes of a Watchcast cluster, each with a separate NATS server on its
// host. Those have the write deadline that the manual recommends.
func externalNodes(dir string, n int) ([]*member, error) {
	servers, err := natsServers(dir, n, func(string) string { return "write_deadline: \"30s\"\n" })
	if err != nil {
		return nil, err
	}
	addrs, err := freeAddresses(5 * n) // behind limited links, the first three of each host are its NATS server's
	if err != nil {
		return nil, err
	}
	https, rafts := addrs[3*n:4*n], addrs[4*n:]
	members := make([]*member, n)
	var peers, urls []string
	for i, server := range servers {
		id := memberID(i)
		peers, urls = append(peers, id+"="+rafts[i]), append(urls, server.url)
		members[i] = serverMember(id, server.url, "http://"+https[i]+"/readyz", "watchcast", func() []string {
			return []string{"--id", id, "--data", filepath.Join(dir, id), "--nats-url", strings.Join(urls, ","), "--http", https[i],
				"--raft", rafts[i], "--peers", strings.Join(peers, ","), "--cluster-secret", "measured"}
		})
		members[i].needs = server
	}
	return members, nil
}

// slowBeaconNodes is [watchcastNodes] with a longer beacon period.
func slowBeaconNodes(dir string, n int) ([]*member, error) {
	members, err := watchcastNodes(dir, n)
	for _, m := range members {
		m.addArgs("--beacon-period", "10s")
	}
	return members, err
}

// watchcastLeader returns the node that sends the next beacon.
func watchcastLeader(ctx context.Context, members []*member) (string, error) {
	conn, err := natsgo.Connect(members[0].url, trusting(members[0].url))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	beacons, err := conn.SubscribeSync("_watch.beacon")
	if err != nil {
		return "", err
	}
	m, err := beacons.NextMsgWithContext(ctx)
	if err != nil {
		return "", fmt.Errorf("%w: %w", errNoLeader, err)
	}
	b, err := protocol.DecodeBeacon(m)
	return b.Node, err
}

func dialWatchcast(ctx context.Context, url string) (client, error) {
	disconnected, attempts := new(atomic.Bool), new(atomic.Int64)
	count := func(*natsgo.Options) error { // Dial applies the options for each attempt
		attempts.Add(1)
		return nil
	}
	c, err := nats.Dial(ctx, url, trusting(url), count, natsgo.DisconnectErrHandler(func(*natsgo.Conn, error) { disconnected.Store(true) }))
	return watchcastClient{c, disconnected, attempts.Load() - 1}, err
}

type watchcastClient struct {
	*nats.Client
	disconnected *atomic.Bool // the client has left a server at least once
	retries      int64        // within Dial
}

func (c watchcastClient) put(ctx context.Context, key string, value []byte) error {
	_, err := c.Put(ctx, key, value)
	return err
}

func (c watchcastClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	_, err := c.follow(ctx, prefix, received)
	return err
}

func (c watchcastClient) load(ctx context.Context, _ int, received func([]byte)) (keys int, err error) {
	return c.follow(ctx, fleetPrefix, received)
}

// follow counts the existing keys, and then passes changes to received in the background.
func (c watchcastClient) follow(ctx context.Context, prefix string, received func([]byte)) (keys int, err error) {
	w, err := c.Watch(ctx, prefix+">", nats.WatchOptions{})
	if err != nil {
		return 0, err
	}
	return consume(w, received)
}

func consume(w *nats.Watch, received func([]byte)) (keys int, err error) {
	for u := range w.Updates() {
		switch u.Kind {
		case nats.Changed:
			keys++
		case nats.Synced:
			go func() {
				for u := range w.Updates() {
					if u.Kind == nats.Changed {
						received(u.Event.Value)
					}
				}
			}()
			return keys, nil
		}
	}
	return keys, w.Err()
}

func (c watchcastClient) close() { c.Close() }

type mirrorClient struct{ watchcastClient }

func (c mirrorClient) load(ctx context.Context, _ int, _ func([]byte)) (keys int, err error) {
	m, err := c.Mirror(ctx, fleetPrefix+">")
	if err != nil {
		return 0, err
	}
	return m.State().Len(), nil
}

type replayClient struct{ watchcastClient }

func (c replayClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	revision, err := c.Revision(ctx)
	if err == nil {
		_, err = c.replay(ctx, prefix, revision, received)
	}
	return err
}

func (c replayClient) load(ctx context.Context, _ int, received func([]byte)) (keys int, err error) {
	return c.replay(ctx, fleetPrefix, 0, received)
}

func (c replayClient) replay(ctx context.Context, prefix string, after uint64, received func([]byte)) (events int, err error) {
	w, err := c.WatchFrom(ctx, prefix+">", fmt.Sprint(after), nats.WatchOptions{})
	if err != nil {
		return 0, err
	}
	return consume(w, received)
}

// plainClient sends a request for each put and watches with a subscription, as any NATS client
// can.
type plainClient struct{ *subscriber }

func (c plainClient) put(ctx context.Context, key string, value []byte) error {
	reply, err := c.RequestWithContext(ctx, c.subjects.Request("put", key), value)
	if err == nil && reply.Header.Get("Nats-Service-Error") != "" {
		err = errors.New(reply.Header.Get("Nats-Service-Error"))
	}
	return err
}
