// Package catchup decides when a watch or mirror requests what it has missed, and runs, shares and
// paces those requests. One round of that is a resync:
//
//  1. The watch records a [Reason] in its [Schedule], and calls [Resyncer.Add].
//  2. Once a slot is free, [Watch.Begin] turns all reasons so far into one [Task].
//  3. Watches with tasks of the same [Kind] form a [Group], for which [Client.Fetch] sends one
//     request and applies the reply. If it fails, requests.go decides who retries and who ends.
//  4. After a pause, [Watch.End] queues the watch again if it still needs something.
//
// A watch has at most one resync at a time, and a need stays in its schedule until a resync that
// began after it succeeds. The Resyncer owns the goroutines, and holds no lock during steps 2 to 4.
// Package nats implements the interfaces in watch_fetch.go, and owns the keys and events.
package catchup
