// Package raft is the wing that makes a log durable and agreed. Package raftstore stores the log,
// the vote and the snapshots, in files that walfiles verifies and a directory that datadir manages.
// Package transport connects the nodes, and consensus runs Raft on both. No other wing calls Raft.
//
// It imports no other wing.
package raft
