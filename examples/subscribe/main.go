// Command subscribe prints every change of every key until it is interrupted. It is a plain NATS
// client and uses no package of Watchcast. Clients in other languages look the same.
//
//	go run ./cmd/node                                          # in one terminal
//	go run -C examples ./subscribe nats://127.0.0.1:4222       # in another
//	nats req kv.put.mykey hello                                # in a third
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/url"
	"os"
	"os/signal"

	"github.com/nats-io/nats.go"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: subscribe URL")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, server string) error {
	closed := make(chan error, 1)
	conn, err := nats.Connect(server,
		nats.MaxReconnects(-1), // try until the node is back
		nats.ClosedHandler(func(c *nats.Conn) { closed <- c.LastError() })) // called if the broker refuses the client
	if _, malformed := errors.AsType[*url.Error](err); malformed { // its message would quote the password
		return errors.New("the URL is malformed; in a password, write %2F for /, %25 for %, and so on")
	}
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Subscribe("watch.>", func(m *nats.Msg) {
		fmt.Printf("%s %s %s %q\n", m.Subject, m.Header.Get("Watch-Op"), m.Header.Get("Watch-Rev"), m.Data)
	})
	if err != nil {
		return err
	}
	if err := conn.Flush(); err != nil { // wait until the broker has the subscription
		return err
	}
	if at, err := url.Parse(conn.ConnectedUrl()); err == nil {
		fmt.Printf("subscribed to watch.> at %s://%s\n", at.Scheme, at.Host) // without the user, which can be a token
	}
	select {
	case err := <-closed:
		return fmt.Errorf("the connection is closed: %w", err)
	case <-ctx.Done():
		return nil
	}
}
