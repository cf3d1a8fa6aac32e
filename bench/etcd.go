package main

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// etcd syncs every write to disk, as it does by default.
var etcd = &store{
	name:    "etcd",
	servers: etcdMembers,
	dial:    func(_ context.Context, url string) (client, error) { return dialEtcd(url) },
	leader: func(ctx context.Context, members []*member) (string, error) {
		for _, m := range members {
			c, err := dialEtcd(m.url)
			if err != nil {
				return "", err
			}
			s, err := c.Status(ctx, m.url)
			c.close()
			if err != nil {
				return "", err
			}
			if s.Leader == s.Header.MemberId {
				return m.id, nil
			}
		}
		return "", errNoLeader
	},
}

// etcdMap is etcd with clients that keep all values in a map, like a mirror.
var etcdMap = &store{
	name:    "etcd (map)",
	servers: etcdMembers,
	dial: func(_ context.Context, url string) (client, error) {
		c, err := dialEtcd(url)
		c.values = make(map[string][]byte)
		return c, err
	},
}

// etcdPinned is etcd with clients that connect to one server at a time, like NATS clients. By
// default they connect to all servers, which takes three times as many open files.
//
// A client starts with only its own server, and gets the others from [etcdClient.addServers].
// Otherwise gRPC would also dial those whenever a handshake takes longer than 250 ms, as most do
// while a fleet starts.
var etcdPinned = &store{
	name:    etcd.name,
	servers: etcdMembers,
	leader:  etcd.leader,
	dial: func(_ context.Context, url string) (client, error) {
		own, _, _ := strings.Cut(url, ",")
		c, err := dialEtcd(own, grpc.WithDisableServiceConfig()) // replaces round_robin with pick_first
		c.servers = strings.Split(url, ",")
		return c, err
	},
}

func dialEtcd(url string, options ...grpc.DialOption) (*etcdClient, error) {
	c, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(url, ","), DialTimeout: trialTimeout, DialOptions: options, Logger: zap.NewNop(),
	})
	return &etcdClient{Client: c}, err
}

func etcdMembers(dir string, n int) ([]*member, error) {
	addrs, err := freeAddresses(2 * n)
	if err != nil {
		return nil, err
	}
	members := make([]*member, n)
	cluster := make([]string, n)
	for i := range members {
		id, url, peer := memberID(i), "http://"+addrs[i], "http://"+addrs[n+i]
		cluster[i] = id + "=" + peer
		members[i] = serverMember(id, url, url+"/health", "etcd", func() []string {
			return []string{"--name", id, "--data-dir", filepath.Join(dir, id),
				"--listen-client-urls", url, "--advertise-client-urls", url,
				"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
				"--initial-cluster", strings.Join(cluster, ","),
				"--log-level", "error"} // under load, it would log each slow read with a trace
		})
	}
	return members, nil
}

type etcdClient struct {
	*clientv3.Client
	values  map[string][]byte    // nil if the client keeps nothing
	servers []string             // see [etcdPinned]
	session *concurrency.Session // nil until a lock or a held key needs it
}

// addServers lets a client of [etcdPinned] fail over. It keeps its connection.
func (c *etcdClient) addServers() { c.SetEndpoints(c.servers...) }

func (c *etcdClient) put(ctx context.Context, key string, value []byte) error {
	_, err := c.Put(ctx, key, string(value))
	return err
}

func (c *etcdClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	go forwardEtcd(c.Watch(ctx, prefix, clientv3.WithPrefix()), received)
	return ctx.Err()
}

func forwardEtcd(changes clientv3.WatchChan, received func([]byte)) {
	for r := range changes {
		for _, e := range r.Events {
			received(e.Kv.Value)
		}
	}
}

func (c *etcdClient) load(ctx context.Context, _ int, received func([]byte)) (keys int, err error) {
	changes, err := c.getAndWatch(ctx, fleetPrefix, func(state *clientv3.GetResponse) {
		keys = len(state.Kvs)
		if c.values != nil {
			c.values = valuesOf(state)
		}
	})
	if err == nil {
		go forwardEtcd(changes, received)
	}
	return keys, err
}

// getAndWatch reads a key, or a prefix if it ends with a dot, and returns once the server watches
// it for later changes. It passes the state to read first, so that a starting fleet does not keep
// it in memory while it waits for its watches.
func (c *etcdClient) getAndWatch(ctx context.Context, key string, read func(*clientv3.GetResponse), watchOptions ...clientv3.OpOption) (clientv3.WatchChan, error) {
	var options []clientv3.OpOption
	if strings.HasSuffix(key, ".") {
		options = append(options, clientv3.WithPrefix())
	}
	state, err := c.Get(ctx, key, options...)
	if err != nil {
		return nil, err
	}
	read(state)
	options = append(options, clientv3.WithRev(state.Header.Revision+1), clientv3.WithCreatedNotify())
	changes := c.Watch(ctx, key, append(options, watchOptions...)...)
	created := <-changes
	return changes, cmp.Or(created.Err(), ctx.Err())
}

func valuesOf(state *clientv3.GetResponse) map[string][]byte {
	values := make(map[string][]byte, len(state.Kvs))
	for _, kv := range state.Kvs {
		values[string(kv.Key)] = kv.Value
	}
	return values
}

func (c *etcdClient) close() { c.Close() }

// hasLocally fails unless the client's own server has the key.
func (c *etcdClient) hasLocally(ctx context.Context, key string) error {
	r, err := c.Get(ctx, key, clientv3.WithSerializable())
	if err == nil && r.Count == 0 {
		return errors.New("the key does not exist")
	}
	return err
}
