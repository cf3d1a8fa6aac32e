// Package follow serves follow requests: long polls from which any NATS client gets an exact watch. See
// ADR 78. Package service parses the requests and sends the replies.
//
// # Guarantees
//
//   - Each request gets one reply, an error if its [Server] stops first. Nothing about a client is kept
//     between two requests.
//   - A client that sends each reply's position with its next request gets the current values, and then
//     every change once and in order, or a reset.
//   - If that client keeps up with the changes, its listing advances.
//   - An empty reply with Kv-Last, and the leader's first values, include every write that was
//     acknowledged before the request. Changes come only from a state that was current at most a second
//     before that.
//
// # Goroutines
//
// Requests with the same patterns, position and options wait in one poll, and share its goroutine, its
// reads and their encoding. A fleet that keeps up is at one position, so it needs one poll.
// [Server.Stop] waits for the polls.
package follow
