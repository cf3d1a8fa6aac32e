// Command settings decodes live settings into a struct, keeps the last good ones, and reports which it has applied.
//
//	watchcast node                                        # in one terminal
//	go run -C examples ./settings nats://127.0.0.1:4222   # in another
//	watchcast put app.workers many                        # in a third
//	watchcast rollout status.app --wait 10s               # shows why that was rejected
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

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: settings URL")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1], func(s settings) { fmt.Printf("%d workers, level %s\n", s.Workers, s.Level) }); err != nil {
		log.Fatal(err)
	}
}

// run calls use with each valid version of the settings, until ctx ends.
func run(ctx context.Context, url string, use func(settings)) error {
	client, err := nats.Dial(ctx, url)
	if err != nil {
		return err
	}
	defer client.Close()

	m, err := client.ReportingMirror(ctx, "app.>", nats.ReportOptions{Prefix: "status.app"}, func(state *fanout.State) error {
		s := settings{Level: "info", Workers: 4} // the defaults
		if err := state.Decode("app", &s); err != nil {
			return err // the previous settings stay in use
		}
		if s.Workers < 1 {
			return fmt.Errorf("app.workers is %d; it must be at least 1", s.Workers)
		}
		use(s)
		return nil
	})
	if err != nil {
		return err
	}
	defer m.Close()
	<-ctx.Done()
	return nil
}
