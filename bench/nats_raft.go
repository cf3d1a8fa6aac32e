package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
)

// natsRaft is the least that answers a put over NATS when a majority has it on disk: each process has a NATS server
// and a member of [bareRaft]. There are no keys, no events, and nothing protects a put that is repeated.
var natsRaft = &store{
	name: "NATS server with bare Raft",
	servers: func(dir string, n int) ([]*member, error) {
		members, err := natsServers(dir, n, func(string) string { return "" })
		if err != nil {
			return nil, err
		}
		addrs, err := freeAddresses(n)
		if err != nil {
			return nil, err
		}
		for i, m := range members {
			self := serverMember(m.id, m.url, m.health, "nats-raft", func() []string {
				return []string{addrs[i], strings.Join(addrs, ","), dir, "--config", filepath.Join(dir, m.id+".conf")}
			})
			m.command = self.command
		}
		return members, nil
	},
	dial: watchcastPlain.dial,
}

// serveNATSRaft runs a server of [natsRaft]. The arguments are its address for Raft, those of all servers, a directory,
// and the arguments of the NATS server.
func serveNATSRaft(args []string) int {
	if err := natsRaftMember(args[0], strings.Split(args[1], ","), args[2], args[3:]); err != nil {
		fmt.Fprintln(os.Stderr, "nats-raft:", err)
	}
	return exitFailed
}

// natsRaftMember answers puts while its Raft node leads.
func natsRaftMember(addr string, all []string, dir string, args []string) error {
	broker, err := startNATSServer(args)
	if err != nil {
		return err
	}
	conn, err := natsgo.Connect("", natsgo.InProcessServer(broker))
	if err != nil {
		return err
	}
	servers := raftServers(all)
	transport, err := bareTransport(addr)
	if err != nil {
		return err
	}
	b, err := startBareMember(dir, servers.Servers[slices.Index(all, addr)], servers, transport)
	if err != nil {
		return err
	}
	type proposal struct {
		reply string
		raft.ApplyFuture
	}
	proposals := make(chan proposal, writers)
	go func() {
		for p := range proposals {
			if p.Error() == nil {
				conn.Publish(p.reply, nil)
			}
		}
	}()
	const puts = "kv.put."
	var answers *natsgo.Subscription
	for leads := range b.raft.LeaderCh() {
		if !leads {
			answers.Unsubscribe()
			continue
		}
		answers, err = conn.Subscribe(puts+">", func(m *natsgo.Msg) {
			command := fsm.Command{Op: fsm.CommandPut, Key: strings.TrimPrefix(m.Subject, puts), Value: m.Data}.Append(nil)
			proposals <- proposal{m.Reply, b.raft.Apply(command, 0)}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// raftServers returns the configuration of a cluster whose members are named after their addresses.
func raftServers(addrs []string) (c raft.Configuration) {
	for _, addr := range addrs {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(addr), Address: raft.ServerAddress(addr)})
	}
	return c
}

// bareTransport connects a member of [bareRaft] over TCP.
func bareTransport(addr string) (*raft.NetworkTransport, error) {
	return raft.NewTCPTransportWithConfig(addr, nil, &raft.NetworkTransportConfig{
		MaxPool: 3, MaxRPCsInFlight: 130, Timeout: 2 * time.Second, Logger: hclog.NewNullLogger(),
	})
}
