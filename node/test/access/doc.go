// Package access tests who may do what: NATS users and permissions, HTTP tokens, TLS between nodes,
// and files that hold secrets.
package access
