package main

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// application is a client that performs the everyday operations, each as its store's manual
// recommends. A prefix ends with a dot.
type application interface {
	client
	get(ctx context.Context, key string, from readFrom) error
	list(ctx context.Context, prefix string) error
	putAll(ctx context.Context, keys []string, value []byte) error
	increment(ctx context.Context, key string) error
	deleteAll(ctx context.Context, prefix string) error
	// openWatch and openMirror return when they have the current values, and then call changed in
	// the background.
	openWatch(ctx context.Context, keyOrPrefix string, changed func()) (stop func(), err error)
	openMirror(ctx context.Context, prefix string, changed func()) (stop func(), err error)
	lockAndRelease(ctx context.Context, name string) error
	// hold keeps a key alive in the background until the client is closed.
	hold(ctx context.Context, key string) error
}

// readFrom selects the server and the consistency of a get.
type readFrom int

const (
	fromDefault readFrom = iota
	fromAnyNode
	fromLocalState
)

const leaseSeconds = 15 // the TTL of locks and held keys

func incremented(number string) string {
	n, _ := strconv.Atoi(number) // a missing key counts as 0
	return strconv.Itoa(n + 1)
}

func (c watchcastClient) get(ctx context.Context, key string, from readFrom) error {
	options := [...]nats.ReadOption{fromAnyNode: nats.AnyNode(), fromLocalState: nats.StaleRead(0)}
	_, err := c.Get(ctx, key, options[from])
	return err
}

func (c watchcastClient) list(ctx context.Context, prefix string) error {
	l, err := c.List(ctx, prefix+">")
	if err != nil {
		return err
	}
	for _, err := range l.All() {
		if err != nil {
			return err
		}
	}
	return nil
}

func (c watchcastClient) putAll(ctx context.Context, keys []string, value []byte) error {
	batch := make([]nats.Operation, len(keys))
	for i, key := range keys {
		batch[i] = nats.Operation{Key: key, Value: value}
	}
	_, err := c.Batch(ctx, batch)
	return err
}

func (c watchcastClient) increment(ctx context.Context, key string) error {
	_, err := c.Update(ctx, key, func(old []byte) ([]byte, error) { return []byte(incremented(string(old))), nil })
	return err
}

func (c watchcastClient) deleteAll(ctx context.Context, prefix string) error {
	_, err := c.DeleteAll(ctx, prefix+">")
	return err
}

func (c watchcastClient) openWatch(ctx context.Context, pattern string, changed func()) (stop func(), err error) {
	if strings.HasSuffix(pattern, ".") {
		pattern += ">"
	}
	w, err := c.Watch(ctx, pattern, nats.WatchOptions{})
	if err != nil {
		return nil, err
	}
	for u := range w.Updates() {
		if u.Kind == nats.Synced {
			break
		}
	}
	go func() {
		for u := range w.Updates() {
			if u.Kind == nats.Changed {
				changed()
			}
		}
	}()
	return w.Stop, w.Err()
}

func (c watchcastClient) openMirror(ctx context.Context, prefix string, changed func()) (stop func(), err error) {
	m, err := c.Mirror(ctx, prefix+">")
	if err != nil {
		return nil, err
	}
	started := make(chan struct{})
	go func() {
		next := func() { close(started) } // for the initial state
		for range m.Changes(ctx) {
			next()
			next = changed
		}
	}()
	_, err = await(ctx, started)
	return m.Close, err
}

func (c watchcastClient) lockAndRelease(ctx context.Context, name string) error {
	l, err := lock.Acquire(ctx, c.Client, name, leaseSeconds*time.Second)
	l.Release()
	return err
}

var (
	_ application = watchcastClient{}
	_ application = (*etcdClient)(nil)
)

func (c watchcastClient) hold(ctx context.Context, key string) error {
	go c.Hold(ctx, key, nil, leaseSeconds*time.Second) // Close waits for it
	return nil
}

func (c *etcdClient) get(ctx context.Context, key string, from readFrom) error {
	var options []clientv3.OpOption
	if from == fromLocalState {
		options = append(options, clientv3.WithSerializable())
	}
	_, err := c.Get(ctx, key, options...)
	return err
}

func (c *etcdClient) list(ctx context.Context, prefix string) error {
	_, err := c.Get(ctx, prefix, clientv3.WithPrefix())
	return err
}

func (c *etcdClient) putAll(ctx context.Context, keys []string, value []byte) error {
	batch := make([]clientv3.Op, len(keys))
	for i, key := range keys {
		batch[i] = clientv3.OpPut(key, string(value))
	}
	_, err := c.Txn(ctx).Then(batch...).Commit()
	return err
}

func (c *etcdClient) increment(ctx context.Context, key string) error {
	_, err := concurrency.NewSTM(c.Client, func(s concurrency.STM) error {
		s.Put(key, incremented(s.Get(key)))
		return nil
	}, concurrency.WithAbortContext(ctx))
	return err
}

func (c *etcdClient) deleteAll(ctx context.Context, prefix string) error {
	_, err := c.Delete(ctx, prefix, clientv3.WithPrefix())
	return err
}

func (c *etcdClient) openWatch(ctx context.Context, key string, changed func()) (stop func(), err error) {
	ctx, stop = context.WithCancel(ctx)
	changes, err := c.getAndWatch(ctx, key, func(*clientv3.GetResponse) {})
	if err == nil {
		go forwardEtcd(changes, func([]byte) { changed() })
	}
	return stop, err
}

func (c *etcdClient) openMirror(ctx context.Context, prefix string, changed func()) (stop func(), err error) {
	ctx, stop = context.WithCancel(ctx)
	var m etcdMirror
	changes, err := c.getAndWatch(ctx, prefix, func(state *clientv3.GetResponse) { m.values = valuesOf(state) })
	if err == nil {
		go m.follow(changes, changed)
	}
	return stop, err
}

// etcdMirror is the copy of a prefix that an application would keep, with a lock so that readers
// never see part of a batch.
type etcdMirror struct {
	mu     sync.RWMutex
	values map[string][]byte
}

func (m *etcdMirror) follow(changes clientv3.WatchChan, changed func()) {
	for r := range changes {
		m.mu.Lock()
		for _, e := range r.Events {
			if e.Type == clientv3.EventTypeDelete {
				delete(m.values, string(e.Kv.Key))
			} else {
				m.values[string(e.Kv.Key)] = e.Kv.Value
			}
		}
		m.mu.Unlock()
		if len(r.Events) > 0 {
			changed()
		}
	}
}

// startSession creates the lease that all of the client's locks and held keys share, unless it
// exists.
func (c *etcdClient) startSession() (err error) {
	if c.session == nil {
		c.session, err = concurrency.NewSession(c.Client, concurrency.WithTTL(leaseSeconds))
	}
	return err
}

func (c *etcdClient) lockAndRelease(ctx context.Context, name string) error {
	if err := c.startSession(); err != nil {
		return err
	}
	m := concurrency.NewMutex(c.session, name)
	if err := m.Lock(ctx); err != nil {
		return err
	}
	return m.Unlock(ctx)
}

func (c *etcdClient) hold(ctx context.Context, key string) error {
	if err := c.startSession(); err != nil {
		return err
	}
	_, err := c.Put(ctx, key, "", clientv3.WithLease(c.session.Lease()))
	return err
}
