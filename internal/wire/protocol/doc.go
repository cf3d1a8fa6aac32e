// Package protocol defines the messages that nodes and clients exchange over core NATS: their
// [Subjects], headers and payloads. docs/reference/protocol.md describes the same protocol for
// clients in other languages, and docs/internals/client-protocol.md the parts that only ours uses.
//
// Packages publisher and service encode these messages, and package nats, the client, decodes them.
// A Go program that talks to nodes without that client can use this package directly. The package
// holds no state, starts no goroutine and sends nothing.
//
// # Order and loss
//
// Decoders are strict: they reject a message that the encoder would not write, and the error
// identifies the part that is wrong.
//
// A receiver can tell from the messages that it has whether an earlier one is missing. An event
// carries the revision of the previous change of its key ([HeaderPrev]), a [Beacon] identifies the
// previous beacon of its leader, and the chunks of a reply are numbered ([Chunk]).
//
// After some failed writes the NATS client library drops messages and continues to use the
// connection, without an error. [FailStop] and [InProcess] close the connection instead, so that
// the loss is noticed.
package protocol
