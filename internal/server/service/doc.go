// Package service serves key-value requests over NATS. The leader runs a [Service], which reads and
// writes. Every node runs a [Replica], which serves stale reads. Both get the keys from a [Store].
//
// # Order and loss
//
// Requests from one client to one endpoint reach the store in the order in which they were sent.
// No request has to wait until the store has finished an earlier one. Each request that arrives
// gets exactly one reply, an error if the service stops first. This package does not resend
// requests or replies that the network loses. Clients retry, and add an ID to writes so that each
// takes effect only once. A read that panics gets CodeInternal, and affects no other.
//
// A list is sent in chunks, as fast as the client acknowledges them. All chunks show the state at
// one revision. An interrupted list can be resumed after the last key that the client received.
//
// Follow requests are parsed here, and served by package follow.
//
// # Goroutines
//
// A Service has one goroutine for writes, one for reads, and one for each open list: up to
// [MaxListings] that are being sent, and about 20 times as many that wait for a silent client. A
// Replica also has one for each open list, one for each read that waits for a revision, up to
// [MaxAwaiting], and one for each queued list, up to 8,192. Both also have one for each history
// that waits for its turn in the [Pace]. Stop waits for all of them.
package service
