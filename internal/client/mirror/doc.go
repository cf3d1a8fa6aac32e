// Package mirror starts a consumer's mirror, and makes it catch up after an outage or an error. The
// library, run and sync all do that through [Source.Mirror]:
//
//  1. It opens a mirror of a [Scope], which is one pattern or several layers.
//  2. If no node responds in time, it shows the last keys that the application accepted, from a
//     [File]. The Python and JavaScript clients read and write the same format.
//  3. It replaces those keys once the source's have arrived, unless they are older and unconfirmed,
//     or come from another cluster that lacks most of them.
//  4. If the source's mirror fails, it keeps the keys, is stale, and opens another one.
//
// A source repairs its own gaps, without ending its mirror: a client requests what it has missed
// (nats/internal/catchup), and an in-process source reloads its keys ([fanout.MirrorOf]). Both write
// to a [fanout.MirrorWriter], which turns changes into the states that users read.
package mirror
