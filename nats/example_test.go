// The examples need a node at 127.0.0.1:4222, and one in this process would make every importer of
// the client depend on Raft. They therefore have no Output comment. TestSnippets in
// internal/repotest runs each against a new node, and checks what it prints.
package nats_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

func ExampleDial() {
	ctx := context.Background()
	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		panic(err)
	}
	defer client.Close()
	blue, err := client.Put(ctx, "app.color", []byte("blue"))
	if err != nil {
		panic(err)
	}
	if _, err := client.CompareAndSet(ctx, "app.color", blue, []byte("red")); err != nil {
		panic(err)
	}
	_, err = client.CompareAndSet(ctx, "app.color", blue, []byte("green"))
	fmt.Println(errors.Is(err, nats.ErrConflict)) // the color is no longer blue
	_, err = client.Get(ctx, "app.size")
	fmt.Println(errors.Is(err, nats.ErrNotFound))
	// Prints:
	// true
	// true
}

func ExampleOpenSettings() {
	ctx := context.Background()
	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		panic(err)
	}
	defer client.Close()
	type config struct{ Workers int } // from the key app.workers
	validate := func(c config) error {
		if c.Workers < 1 {
			return errors.New("app.workers must be at least 1")
		}
		return nil
	}
	settings, err := nats.OpenSettings(ctx, client, "app", config{Workers: 4}, validate, nats.MirrorOptions{})
	if err != nil {
		panic(err)
	}
	defer settings.Close()
	fmt.Println(settings.Get().Workers) // the last good value
	// Prints:
	// 4
}

func ExampleOpenMirror() {
	ctx := context.Background()
	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		panic(err)
	}
	defer client.Close()
	apply := func(s *fanout.State) error {
		if s.Len() > 100 {
			return errors.New("there are more than 100 routes") // rejects this state
		}
		fmt.Println("serving", s.Len(), "routes")
		return nil
	}
	m, err := nats.OpenMirror(ctx, client, "routes.>", apply, nats.MirrorOptions{})
	if err != nil {
		panic(err)
	}
	defer m.Close()
	// Prints:
	// serving 0 routes
}

func ExampleClient_Watch() {
	ctx := context.Background()
	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		panic(err)
	}
	defer client.Close()
	if _, err := client.Put(ctx, "app.color", []byte("blue")); err != nil {
		panic(err)
	}

	w, err := client.Watch(ctx, "app.>", nats.WatchOptions{})
	if err != nil {
		panic(err)
	}
	for u := range w.Updates() {
		switch u.Kind {
		case nats.Changed:
			fmt.Printf("%s %s=%s\n", u.Event.Op, u.Event.Key, u.Event.Value)
			if u.Event.Op == fanout.Delete {
				return
			}
		case nats.Synced: // the initial state is complete
			if _, err := client.Delete(ctx, "app.color"); err != nil {
				panic(err)
			}
		}
	}
	// Prints:
	// put app.color=blue
	// delete app.color=
}

// A consumer that saves its position gets every later change, even those that were made while it
// was not running.
func ExampleClient_WatchFrom() {
	ctx := context.Background()
	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		panic(err)
	}
	defer client.Close()
	list, err := client.List(ctx, "jobs.>")
	if err != nil {
		panic(err)
	}
	for c, err := range list.All() {
		if err != nil {
			panic(err)
		}
		fmt.Println("found", c.Key)
	}
	position := list.Position() // save it with your data

	for _, state := range []string{"queued", "running", "done"} {
		if _, err := client.Put(ctx, "jobs.1", []byte(state)); err != nil {
			panic(err)
		}
	}

	w, err := client.WatchFrom(ctx, "jobs.>", position, nats.WatchOptions{})
	if err != nil {
		panic(err)
	}
	defer w.Stop()
	for u := range w.Updates() {
		switch u.Kind {
		case nats.Changed:
			fmt.Printf("%s=%s\n", u.Event.Key, u.Event.Value)
		case nats.Synced: // the watch has caught up
			return
		}
	}
	panic(w.Err()) // after ErrGone, start over with a list
	// Prints:
	// jobs.1=queued
	// jobs.1=running
	// jobs.1=done
}

// A held key exists for as long as its process runs. If the process dies, the key expires after its
// TTL.
func ExampleClient_Register() {
	ctx := context.Background()
	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		panic(err)
	}
	defer client.Close()
	unregister, err := client.Register(ctx, "services.shop.web-1", []byte("10.0.0.7:8080"), 15*time.Second)
	if err != nil {
		panic(err)
	}
	entry, err := client.Get(ctx, "services.shop.web-1")
	if err != nil {
		panic(err)
	}
	fmt.Println(string(entry.Value))

	unregister()
	_, err = client.Get(ctx, "services.shop.web-1")
	fmt.Println(errors.Is(err, nats.ErrNotFound))
	// Prints:
	// 10.0.0.7:8080
	// true
}

// Package lock provides locks and leader election on top of a client.
func Example_lock() {
	ctx := context.Background()
	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		panic(err)
	}
	defer client.Close()
	l, err := lock.Acquire(ctx, client, "nightly", 15*time.Second)
	if err != nil {
		panic(err)
	}
	defer l.Release()

	_, err = lock.TryAcquire(ctx, client, "nightly", nil, 15*time.Second)
	fmt.Println(errors.Is(err, lock.ErrHeld))

	// The lock's context ends if the lock is lost, so pass it to the work that the lock protects.
	if _, err := client.Put(l.Context(), "reports.nightly", []byte("done")); err != nil {
		panic(err)
	}
	// Prints:
	// true
}
