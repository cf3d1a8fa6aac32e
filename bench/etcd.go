package main

import (
	"context"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// etcd syncs every write to its disk, as it does by default.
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

func dialEtcd(url string) (etcdClient, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(url, ","), DialTimeout: peerPatience, Logger: zap.NewNop()})
	return etcdClient{c}, err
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
				"--initial-cluster", strings.Join(cluster, ",")}
		})
	}
	return members, nil
}

type etcdClient struct{ *clientv3.Client }

func (c etcdClient) put(ctx context.Context, key string, value []byte) error {
	_, err := c.Put(ctx, key, string(value))
	return err
}

func (c etcdClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	changes := c.Watch(ctx, prefix, clientv3.WithPrefix())
	go func() {
		for r := range changes {
			for _, e := range r.Events {
				received(e.Kv.Value)
			}
		}
	}()
	return ctx.Err()
}

func (c etcdClient) load(ctx context.Context, prefix string) (keys int, err error) {
	state, err := c.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	created := <-c.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(state.Header.Revision+1), clientv3.WithCreatedNotify())
	return len(state.Kvs), created.Err()
}

func (c etcdClient) close() { c.Close() }
