// Package follow keeps a local copy of the keys that match a pattern or layers, for sync and run. It waits
// for a node at startup, or starts from a cache file or a node without quorum. It coalesces bursts
// of changes, and keeps the last known keys while no node is reachable.
package follow
