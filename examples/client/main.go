// Command client increments a counter in a running cluster and watches the key until it has
// received its own change. Any number of these programs may run at the same time.
//
//	watchcast node                                          # in one terminal
//	go run -C examples ./client nats://127.0.0.1:4222       # in another, as often as you like
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/watchcast/watchcast/nats"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: client URL")
		os.Exit(2)
	}
	if err := run(context.Background(), os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, url string) error {
	client, err := nats.Dial(ctx, url)
	if err != nil {
		return err
	}
	defer client.Close()

	revision, err := count(ctx, client)
	if err != nil {
		return err
	}
	w, err := client.Watch(ctx, "visits", nats.WatchOptions{})
	if err != nil {
		return err
	}
	defer w.Stop()
	for u := range w.Updates() {
		if u.Kind == nats.Changed && u.Event.Revision >= revision {
			fmt.Printf("%s visits\n", u.Event.Value)
			return nil
		}
	}
	return w.Err()
}

// count adds one to the counter. If another program has changed it in the meantime, count retries.
func count(ctx context.Context, client *nats.Client) (revision uint64, err error) {
	for {
		visits, err := client.Get(ctx, "visits")
		if err != nil && !errors.Is(err, nats.ErrNotFound) {
			return 0, err
		}
		n, _ := strconv.Atoi(string(visits.Value)) // 0 if the key does not exist
		revision, err := client.CompareAndSet(ctx, "visits", visits.Revision, []byte(strconv.Itoa(n+1)))
		if !errors.Is(err, nats.ErrConflict) {
			return revision, err
		}
	}
}
