package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// These stores are key-value buckets of JetStream, with as many replicas as there are servers.
// jetStreamSynced syncs each write to disk before it answers. jetStreamDefault syncs every two
// minutes, so a write may be lost if the machine fails before.
var (
	jetStreamSynced  = jetStreamStore("JetStream KV (synced)", "sync_interval: always")
	jetStreamDefault = jetStreamStore("JetStream KV (default)", "")
)

const jetStreamBucket = "bench"

func jetStreamStore(name, setting string) *store {
	return &store{
		name: name,
		servers: func(dir string, n int) ([]*member, error) {
			return natsServers(dir, n, func(id string) string {
				return fmt.Sprintf("jetstream {\n  store_dir: %q\n  %s\n}\n", filepath.Join(dir, id), setting)
			})
		},
		prepare: createBucket,
		dial:    func(ctx context.Context, url string) (client, error) { return dialJetStream(ctx, url) },
	}
}

// createBucket creates the bucket, and waits until every server finds it. A new cluster rejects or
// ignores these requests until its servers know each other and have elected their leaders.
func createBucket(ctx context.Context, members []*member) error {
	conn, err := natsgo.Connect(members[0].url)
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	err = untilDone(ctx, putTimeout, func(ctx context.Context) error {
		if _, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: jetStreamBucket, Replicas: len(members)}); err != nil {
			return err
		}
		for _, m := range members {
			c, err := dialJetStream(ctx, m.url)
			if err != nil {
				return err
			}
			c.close()
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("create the bucket: %w", err)
	}
	return nil
}

func dialJetStream(ctx context.Context, url string) (*jetStreamClient, error) {
	conn, err := natsgo.Connect(url)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, trialTimeout) // instead of 5 s
	defer cancel()
	js, err := jetstream.New(conn)
	var bucket jetstream.KeyValue
	if err == nil {
		bucket, err = js.KeyValue(ctx, jetStreamBucket)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return &jetStreamClient{conn: conn, bucket: bucket}, nil
}

// natsServers returns NATS servers, each with a configuration file. The function more returns
// the settings of a server besides its addresses.
func natsServers(dir string, n int, more func(id string) string) ([]*member, error) {
	addrs, err := freeAddresses(3 * n)
	if err != nil {
		return nil, err
	}
	clients, monitors, routes := addrs[:n], addrs[n:2*n], addrs[2*n:]
	members := make([]*member, n)
	for i := range members {
		id := memberID(i)
		config := fmt.Sprintf("server_name: %s\nlisten: %q\nhttp: %q\n%s", id, clients[i], monitors[i], more(id))
		if n > 1 {
			config += fmt.Sprintf("cluster {\n  name: bench\n  listen: %q\n  routes: [%s]\n}\n", routes[i], "nats://"+strings.Join(routes, ", nats://"))
		}
		file := filepath.Join(dir, id+".conf")
		if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
			return nil, err
		}
		members[i] = serverMember(id, "nats://"+clients[i], "http://"+monitors[i]+"/healthz", "nats-server", func() []string {
			return []string{"--config", file}
		})
	}
	return members, nil
}

type jetStreamClient struct {
	conn     *natsgo.Conn
	bucket   jetstream.KeyValue
	watchers []jetstream.KeyWatcher
}

func (c *jetStreamClient) put(ctx context.Context, key string, value []byte) error {
	_, err := c.bucket.Put(ctx, key, value)
	return err
}

func (c *jetStreamClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	w, err := c.bucket.Watch(ctx, prefix+">", jetstream.UpdatesOnly())
	if err != nil {
		return err
	}
	c.watchers = append(c.watchers, w)
	go func() {
		for e := range w.Updates() {
			received(e.Value())
		}
	}()
	return nil
}

func (c *jetStreamClient) load(ctx context.Context, _ int, _ func([]byte)) (keys int, err error) {
	w, err := c.bucket.Watch(ctx, fleetPrefix+">")
	if err != nil {
		return 0, err
	}
	c.watchers = append(c.watchers, w)
	for e := range w.Updates() {
		if e == nil { // follows the existing keys
			break
		}
		keys++
	}
	return keys, context.Cause(ctx)
}

func (c *jetStreamClient) close() {
	for _, w := range c.watchers {
		// Otherwise the server would keep the consumer for a while, and a bucket may have only
		// 1,000.
		w.Stop()
	}
	c.conn.Close()
}
