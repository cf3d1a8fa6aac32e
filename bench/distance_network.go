package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"sync/atomic"
	"time"
)

// clientHost is this process. The hosts before it are the servers.
const clientHost = 3

const (
	narrowRate  = 10e6 / 8               // bytes/s
	narrowQueue = 100 * time.Millisecond // further packets are dropped
)

// delayedNetwork gives each host a network namespace with a TUN device, and delays the packets
// between them. A TCP proxy would acknowledge data early, and so hide the limits of socket buffers.
type delayedNetwork struct {
	roundTrip      time.Duration
	distant        [clientHost + 1]atomic.Bool // four times as far from the other servers, and next to the clients
	cut            [clientHost + 1]atomic.Bool // reaches only the clients
	narrow         atomic.Bool                 // each link between servers has narrowRate and narrowQueue
	betweenServers atomic.Int64                // bytes, including packet headers
	devices        [clientHost + 1]*os.File
}

func hostIP(host int) string { return fmt.Sprint("10.77.0.", host+1) }

// start moves the stores' servers to their hosts, for the rest of the process, which must have its
// own namespace.
func (n *delayedNetwork) start(stores []*store) (err error) {
	var namespaces [len(n.devices)]string
	for host := range n.devices {
		if n.devices[host], namespaces[host], err = openTUN("delayed", host != clientHost); err != nil {
			return err
		}
		script := "ip link set lo up; ip link set delayed mtu 9000 txqueuelen 20000 up; ip address add " + hostIP(host) + "/24 dev delayed"
		if out, err := exec.Command("nsenter", "--net="+namespaces[host], "sh", "-ec", script).CombinedOutput(); err != nil {
			return fmt.Errorf("configure the network: %w: %s", err, out)
		}
	}
	for host := range n.devices {
		go n.route(host)
	}
	findAddress = func(i int) (string, error) { return fmt.Sprint(hostIP(i%clientHost), ":", 7000+i), nil }
	for _, s := range stores {
		servers := s.servers
		s.servers = func(dir string, count int) ([]*member, error) {
			members, err := servers(dir, count)
			for host, m := range members {
				if s != etcd {
					m.addArgs("--insecure", "--election-timeout", "1s") // like etcd
				}
				command := m.command
				m.command = func() *exec.Cmd {
					hosted := exec.Command("nsenter", append([]string{"--net=" + namespaces[host]}, command().Args...)...)
					hosted.SysProcAttr = dieWithParent()
					return hosted
				}
			}
			return members, err
		}
	}
	return nil
}

// route delivers the packets that a host sends.
func (n *delayedNetwork) route(from int) {
	type packet struct {
		due  time.Time
		data []byte
	}
	var links [len(n.devices)]chan packet
	for to := range links {
		links[to] = make(chan packet, 1<<15)
		defer close(links[to])
		go func() {
			for p := range links[to] {
				time.Sleep(time.Until(p.due))
				n.devices[to].Write(p.data) // an error is a lost packet
			}
		}()
	}
	var idle [len(links)]time.Time // when each link will have sent its queue
	for data := make([]byte, 1<<16); ; {
		size, err := n.devices[from].Read(data)
		if err != nil {
			return
		}
		version, to := data[0]>>4, data[19]-1 // from the last byte of the destination address
		if version != 4 || to > clientHost {
			continue
		}
		leaves, delay, factor := time.Now(), n.roundTrip/2, time.Duration(0)
		if from != clientHost && to != clientHost {
			queued := max(0, idle[to].Sub(leaves))
			if n.cut[from].Load() || n.cut[to].Load() || queued > narrowQueue {
				continue
			}
			if leaves = leaves.Add(queued); n.narrow.Load() {
				leaves = leaves.Add(time.Duration(size) * time.Second / narrowRate)
				idle[to] = leaves
			}
			n.betweenServers.Add(int64(size))
			factor = 4
		}
		if n.distant[from].Load() || n.distant[to].Load() {
			delay *= factor
		}
		links[to] <- packet{leaves.Add(delay), bytes.Clone(data[:size])}
	}
}
