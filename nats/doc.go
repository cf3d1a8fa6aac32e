// Package nats is the Go client for Watchcast. It reads, writes and watches keys over NATS. Most applications
// need no other package of the module. Other languages can use any NATS client, as docs/protocol.md
// describes.
//
//	import "github.com/watchcast/watchcast/nats"
//
//	client, err := nats.Dial(ctx, "nats://127.0.0.1:4222")
//	revision, err := client.Put(ctx, "app.color", []byte("blue"))
//	if _, err = client.CompareAndSet(ctx, "app.color", revision, []byte("red")); errors.Is(err, nats.ErrConflict) { … }
//	m, err := client.Mirror(ctx, "app.>") // a local copy that stays up to date
//	w, err := client.Watch(ctx, "app.>", nats.WatchOptions{}) // every change, one at a time
//
// Where the documentation mentions nats.Option, nats.Conn, nats.UserCredentials or nats.ErrConnectionClosed,
// it means the client library, github.com/nats-io/nats.go.
//
// # Order and loss
//
// A [Client] retries a request until it gets a reply or its context ends. A write takes effect only once,
// however often it is sent.
//
// A [Watch] returns the changes of each key in revision order; only restoring a backup returns keys to
// earlier revisions. If events are lost, the watch detects that and fetches the missing changes from a node,
// so that its consumer has the same state as the store. It may then return only the last of several changes
// to a key. A raw watch ([WatchOptions]) reports each loss instead of repairing it.
//
// # Goroutines
//
// A [Client] starts three goroutines with its first watch, one for each request of its watches, and one for
// each mirror, in addition to those of the client library. [Client.Close] waits for them.
//
// # Old names
//
// This package once contained what is in packages protocol, publisher and service today. The old names still
// work, but are deprecated.
package nats
