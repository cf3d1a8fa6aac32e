package main

import (
	"iter"
	"log/slog"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/raftwatch"
)

// watched adds a watch to a registry. Apart from the call of Publish in node.go, this file is
// all the code that the watch needs.
func watched(r *registry) (*raftwatch.Machine, error) {
	return raftwatch.New(r, raftwatch.Options{Changes: changes, State: r.state, Logger: slog.Default()})
}

// changes returns the changes that an entry has made.
func changes(entry *raft.Log, _ any) []fsm.Change {
	name, address, _ := strings.Cut(string(entry.Data), "=")
	if address == "" {
		return []fsm.Change{{Op: fanout.Delete, Key: "service." + name}}
	}
	return []fsm.Change{{Op: fanout.Put, Key: "service." + name, Value: []byte(address)}}
}

// state returns all keys with their values.
func (r *registry) state() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for name, address := range r.All() {
			if !yield("service."+name, []byte(address)) {
				return
			}
		}
	}
}
