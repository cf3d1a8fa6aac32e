// Package storage tests the data directory: log compaction, snapshots, corruption, full disks,
// format versions and startup.
package storage
