// Command settings is a service with typed settings from two layers: the keys under app override
// those under shared. It keeps the last good settings, reports which it has applied, and starts with
// them even while all nodes are down or a bad value is stored.
//
//	watchcast node                                                      # in one terminal
//	go run -C examples ./settings nats://127.0.0.1:4222 /tmp/app.keys   # in another
//	watchcast put shared.workers 8                                      # in a third
//	watchcast put app.workers many
//	watchcast rollout status.app --wait 10s                             # shows why that was rejected
//	watchcast delete app.workers                                        # back to 8
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

type settings struct {
	Level   string
	Workers int
}

var defaults = settings{Level: "info", Workers: 4}

func (s settings) validate() error {
	if s.Workers < 1 {
		return fmt.Errorf("workers is %d; it must be at least 1", s.Workers)
	}
	return nil
}

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: settings URL CACHE-FILE")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(url, cache string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	client, err := nats.Dial(ctx, url, nats.AllowOffline())
	if err != nil {
		return err
	}
	defer client.Close()
	return serve(ctx, client, cache, func(s settings) { fmt.Printf("%d workers, level %s\n", s.Workers, s.Level) })
}

// serve calls use with each good version of the settings, until ctx ends. In a unit test, source is
// a fanout.Bus.
func serve(ctx context.Context, source fanout.Source, cache string, use func(settings)) error {
	live, err := nats.OpenSettings(ctx, source, []string{"shared", "app"}, defaults, settings.validate, nats.MirrorOptions{
		Cache:  cache,
		Report: nats.ReportOptions{Prefix: "status.app", ID: "settings"},
	})
	if err != nil {
		return err
	}
	defer live.Close()
	for s := range live.Changes(ctx) { // a request handler would call live.Get instead
		use(s)
	}
	if ctx.Err() != nil {
		return nil
	}
	return live.Stale() // why the source has ended
}
