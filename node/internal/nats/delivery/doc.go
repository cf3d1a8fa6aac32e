// Package delivery writes to the embedded server's clients, in place of nats-server wherever that is
// faster. A client cannot tell the difference. See ADR 59.
//
// For each event, nats-server would copy the message to every subscriber, and wake its writer. Here
// the subscriptions to one subject form a group, which takes their place in the server's index
// (groups.go). It encodes each message once (group.go), and each subscriber holds a reference to that
// (writer.go). A few goroutines then write to one socket after the other, so that the events of a
// burst add up to one write per subscriber (queue.go).
//
// # Order
//
// A client's bytes leave in the order in which they were added under its lock, whether by a group or
// by nats-server. Messages are held only while the client's writer sleeps and nothing else is
// pending, so they always precede the server's own buffers. The writer takes both when it wakes,
// before nats-server can flush. Held messages count as part of the backlog; see [Groups.Count].
//
// # What it relies on
//
// These properties of nats-server must hold for [unexported.Version]:
//   - Only writeLoop waits on out.sg, and flushes a client that has logged in. Whatever is added to
//     a backlog or closes the client is followed by a signal, under the client's lock.
//   - After every wait, writeLoop checks whether the client is closed, and flushes the whole backlog.
//   - flushOutbound and the WebSocket framing accept empty buffers, and buffers from no pool.
//   - deliverMsg makes only the checks of [unexported.Subscription.Admits] for a client without response
//     permissions, and msgHeader formats a message like [message.fill].
//   - A subscription that is missing from the index can still be closed.
package delivery
