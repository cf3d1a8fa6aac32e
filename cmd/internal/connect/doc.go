// Package connect holds what the client commands share: the flags that select a NATS server, the
// connection itself, key and pattern arguments, messages on standard error, exit codes, and a
// prompt exit after a signal.
package connect
