// Package nats is the wing that serves NATS clients. Package broker runs the embedded NATS server, or
// connects to external ones. Package publishing turns the leader's changes into messages, delivery
// writes them to the subscribers' sockets, and uplink watches the data that waits to leave the node.
// Package loops remembers the clients' follow requests. Only package unexported reaches nats-server's
// private state.
//
// It may import the wings raft and access, but not http.
package nats
