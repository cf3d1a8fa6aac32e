// The examples need a node at 127.0.0.1:4222, so go test compiles them, but does not run them. A node in this process
// would have Go compile package node a second time, for this package alone.
package nats_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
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
	fmt.Println(errors.Is(err, nats.ErrConflict)) // true: the color is no longer blue
	_, err = client.Get(ctx, "app.size")
	fmt.Println(errors.Is(err, nats.ErrNotFound)) // true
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
			fmt.Printf("%s %s=%s\n", u.Event.Op, u.Event.Key, u.Event.Value) // put app.color=blue, later delete app.color=
			if u.Event.Op == fanout.Delete {
				return
			}
		case nats.Synced: // the initial state is complete
			if _, err := client.Delete(ctx, "app.color"); err != nil {
				panic(err)
			}
		}
	}
}
