package main

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

const linkTTLSeconds = 10 // of locks and held keys

// linkClient is what the measure "link" needs from a store's own client.
type linkClient interface {
	client
	// importKeys puts the keys in batches, one batch at a time.
	importKeys(ctx context.Context, keys []string, value func() []byte) error
	// mirrorUntil mirrors a prefix. Its result reports whether the key has arrived.
	mirrorUntil(ctx context.Context, prefix, key string) (arrived func() bool, err error)
	// lockAndHold acquires a lock and holds a key. Its result reports whether they were lost since.
	lockAndHold(ctx context.Context, name, key string) (lost func() (lock, key bool), err error)
}

var _, _ linkClient = watchcastClient{}, (*etcdClient)(nil)

// failures counts failed puts.
type failures struct{ atomic.Int64 }

// put makes one attempt, with the default timeout of Watchcast's client.
func (f *failures) put(ctx context.Context, c client, key string, value []byte) {
	ctx, cancel := context.WithTimeout(ctx, nats.DefaultTimeout)
	defer cancel()
	if c.put(ctx, key, value) != nil {
		f.Add(1)
	}
}

func (c watchcastClient) importKeys(ctx context.Context, keys []string, value func() []byte) error {
	_, err := c.Import(ctx, func(yield func(nats.Operation, error) bool) {
		for _, key := range keys {
			if !yield(nats.Operation{Key: key, Value: value()}, nil) {
				return
			}
		}
	}, nil)
	return err
}

func (c watchcastClient) mirrorUntil(ctx context.Context, prefix, key string) (func() bool, error) {
	m, err := c.Mirror(ctx, prefix+">")
	return func() bool {
		_, ok := m.Get(key)
		return ok
	}, err
}

func (c watchcastClient) lockAndHold(ctx context.Context, name, key string) (func() (bool, bool), error) {
	l, err := lock.Acquire(ctx, c.Client, name, linkTTLSeconds*time.Second)
	if err != nil {
		return nil, err
	}
	if _, err := c.Register(ctx, key, nil, linkTTLSeconds*time.Second); err != nil {
		return nil, err
	}
	created, err := c.Get(ctx, key)
	return func() (bool, bool) {
		now, err := c.Get(ctx, key) // Register creates an expired key again, with a new revision
		return l.Context().Err() != nil, err != nil || now.Revision != created.Revision
	}, err
}

func (c *etcdClient) importKeys(ctx context.Context, keys []string, value func() []byte) error {
	for batch := range slices.Chunk(keys, fsm.MaxBatch) { // etcd has the same limit
		var puts []clientv3.Op
		for _, key := range batch {
			puts = append(puts, clientv3.OpPut(key, string(value())))
		}
		if _, err := c.Txn(ctx).Then(puts...).Commit(); err != nil {
			return err
		}
	}
	return nil
}

func (c *etcdClient) mirrorUntil(ctx context.Context, prefix, key string) (func() bool, error) {
	var m etcdMirror
	changes, err := c.getAndWatch(ctx, prefix, func(state *clientv3.GetResponse) { m.values = valuesOf(state) })
	if err != nil {
		return nil, err
	}
	go m.follow(changes, func() {})
	return func() bool {
		m.mu.RLock()
		defer m.mu.RUnlock()
		_, ok := m.values[key]
		return ok
	}, nil
}

func (c *etcdClient) lockAndHold(ctx context.Context, name, key string) (_ func() (bool, bool), err error) {
	if c.session, err = concurrency.NewSession(c.Client, concurrency.WithTTL(linkTTLSeconds)); err != nil {
		return nil, err
	}
	if err := concurrency.NewMutex(c.session, name).Lock(ctx); err != nil {
		return nil, err
	}
	return func() (bool, bool) {
		now, err := c.Get(ctx, key)
		expired := err != nil || now.Count == 0 // the lock has the same lease
		return expired || c.session.Ctx().Err() != nil, expired
	}, c.hold(ctx, key)
}

func etcdTerm(ctx context.Context, m *member) (uint64, error) {
	c, err := dialEtcd(m.url)
	if err != nil {
		return 0, err
	}
	defer c.close()
	status, err := c.Status(ctx, m.url)
	if err != nil {
		return 0, err
	}
	return status.RaftTerm, nil
}
