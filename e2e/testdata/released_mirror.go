// This program prints each state of a Go mirror as JSON, like the Python and JavaScript packages.
// TestReleasedMirrorsTakeALargeBatch builds it with the library of a release, so it may use only
// what 0.3 had.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats"
)

func main() {
	conn, err := natsgo.Connect(os.Args[1], nats.ClientConn()...)
	if err != nil {
		log.Fatal(err)
	}
	client, err := nats.NewClient(nats.ClientOptions{Conn: conn})
	if err != nil {
		log.Fatal(err)
	}
	m, err := client.Mirror(context.Background(), os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	for range m.Changes(context.Background()) {
		state := make(map[string]string)
		for e := range m.State().All() {
			state[e.Key] = string(e.Value)
		}
		json.NewEncoder(os.Stdout).Encode(state)
	}
}
