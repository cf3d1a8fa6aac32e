// Package failover tests what survives when a leader stops, crashes or is partitioned. No
// acknowledged write is lost (no_lost_writes_test.go), no subscriber misses an event without being
// told (no_lost_events_test.go), and a deposed leader serves no read (no_outdated_reads_test.go).
//
// The nodes run in one process. The tests of the commands kill real processes.
package failover
