// Package publisher publishes the events of a [fanout.Ring] on NATS. The leader runs a [Publisher].
// Every node runs a [Member]. Its [BeaconTracker] acknowledges the leader's beacons, and its
// [AckTracker] collects the acknowledgements of the other nodes.
//
// A beacon is a short message that the leader publishes about once per second to report the
// published revision ([protocol.Beacon]). Between beacons, the other nodes receive more frequent
// progress messages in the same format. A beacon also summarizes the changed keys
// ([protocol.Summary]), and may be repeated for clients that need fewer ([Options.SlowPeriod]). A
// route is a connection between the NATS servers of two nodes.
//
// # Order and loss
//
// Events are published in revision order on one connection. An event is confirmed
// ([Publisher.Confirmed]) when the NATS server has replied to a ping that was sent after it. If the
// connection is lost, publishing continues after the last confirmed event on the next one, so some
// events may be published twice. For events that can no longer be published, a reset with their
// range of revisions is published instead ([protocol.Reset]).
//
// Each event names the previous change under each prefix of its key ([protocol.HeaderAfterRev]), so
// a subscriber notices a loss that the publisher cannot see. To continue an earlier leader's links,
// the publisher also reads the events up to [Options.After] that the ring still holds.
//
// An event is safe ([Publisher.Safe]) when it has reached the NATS servers of all running nodes.
// After a leader change, the new leader continues after the last safe event.
//
// The publisher reads the ring with its own cursor, so a NATS server that accepts no data delays
// neither writes nor in-process watchers.
//
// With [Options.Elsewhere], a burst waits in the ring until the routes between the NATS servers have
// room for it.
//
// # Goroutines
//
// [Publisher.Run] blocks, and waits for the goroutines that it starts. A Member starts none.
package publisher
