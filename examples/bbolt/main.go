// Command bbolt is a single Raft node whose state machine keeps its keys in bbolt. Package
// raftwatch publishes the changes, so that remote mirrors stay equal to the database, even if the
// process is killed.
//
//	go run -C examples ./bbolt DIRECTORY NATS_URL
//
// It reads lines from standard input: "app.color=red" is a put, "app.color" a delete, and an empty
// line prints the database. The state machine and its watch are in store.go.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/raftwatch"
)

const nodeID = "n1"

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: bbolt DIRECTORY NATS_URL")
	}
	dir, url := os.Args[1], os.Args[2]
	logDir := filepath.Join(dir, "log")
	check(os.MkdirAll(logDir, 0o700))
	s, err := openStore(filepath.Join(dir, "keys.db"))
	check(err)
	defer s.Close()
	m, err := s.watched()
	check(err)
	defer m.Close()
	logs, err := wal.Open(logDir)
	check(err)
	defer logs.Close()
	r, err := startRaft(m.FSM(), logs, dir)
	check(err)

	ctx, cancel := context.WithCancel(context.Background())
	published := make(chan struct{})
	go func() {
		defer close(published)
		if err := m.Publish(ctx, r, url, raftwatch.PublishOptions{Cluster: "bbolt", Node: nodeID}); ctx.Err() == nil {
			log.Fatal(err)
		}
	}()
	<-r.LeaderCh()
	check(m.AwaitReplay(ctx, r, logs))

	serve(s, r)
	cancel()
	<-published
	check(r.Shutdown().Error())
}

func startRaft(machine raft.FSM, logs *wal.WAL, dir string) (*raft.Raft, error) {
	config := raft.DefaultConfig()
	config.LocalID, config.LogLevel = nodeID, "error"
	// A single node need not wait for others, and this one takes snapshots early to show them at
	// work.
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = 50*time.Millisecond, 50*time.Millisecond, 50*time.Millisecond
	config.SnapshotInterval, config.SnapshotThreshold = 100*time.Millisecond, 100
	snapshots, err := raft.NewFileSnapshotStore(dir, 1, io.Discard)
	if err != nil {
		return nil, err
	}
	address, transport := raft.NewInmemTransport(nodeID)
	members := raft.Configuration{Servers: []raft.Server{{ID: nodeID, Address: address}}}
	if err := raft.BootstrapCluster(config, logs, logs, snapshots, transport, members); err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		return nil, err
	}
	return raft.NewRaft(config, machine, logs, logs, snapshots, transport)
}

// serve handles the lines of standard input.
func serve(s store, r *raft.Raft) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		line := lines.Text()
		if line == "" {
			for key, value := range s.read().Keys {
				fmt.Printf("%s=%s\n", key, value)
			}
			fmt.Println("end of keys")
			continue
		}
		if key, _, _ := strings.Cut(line, "="); fanout.CheckKey(key) != nil || !strings.HasPrefix(key, "app.") {
			log.Printf("%q is not a valid key under the prefix app.", key)
			continue
		}
		applied := r.Apply([]byte(line), 0)
		check(applied.Error())
		fmt.Println("applied", line, "at revision", applied.Index())
	}
}
