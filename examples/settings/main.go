// Command settings decodes live settings into a struct. Here they come from an in-process [fanout.Bus]; the mirror of a
// client (nats.Dial) or of an embedded node works the same way.
//
//	go run -C examples ./settings
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/watchcast/watchcast/fanout"
)

type settings struct {
	Level   string
	Workers int
}

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		return err
	}
	defer bus.Close()
	m, err := bus.Mirror(ctx, "app.>")
	if err != nil {
		return err
	}
	defer m.Close()

	edits := [][2]string{{"app.level", "debug"}, {"app.workers", "8"}} // as an operator would make them
	for range m.Changes(ctx) {
		s := settings{Level: "info", Workers: 4} // the defaults
		if err := m.State().Decode("app", &s); err != nil {
			log.Printf("keeping the previous settings: %v", err)
			continue
		}
		fmt.Printf("%d workers, level %s\n", s.Workers, s.Level)

		if len(edits) == 0 {
			return nil
		}
		if _, err := bus.Put(edits[0][0], []byte(edits[0][1])); err != nil {
			return err
		}
		edits = edits[1:]
	}
	return m.Err()
}
