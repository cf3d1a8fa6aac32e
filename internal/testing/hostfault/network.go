package hostfault

import (
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"time"
)

// Network is a switch to which each server's host is attached by one link with a limited rate. Each
// host is a network namespace. This process sits at the switch, without a limit. A process can have
// one Network at a time.
//
// A throttling proxy would not do, because the kernel buffers megabytes behind it, and connections
// do not compete.
type Network struct {
	holders []*exec.Cmd // each keeps a host's namespace alive
}

// Link describes both directions of a host's link.
type Link struct {
	BitsPerSecond int
	Queue         time.Duration // further packets are dropped
}

const (
	subnet      = "10.78.0."
	deviceGroup = "78" // of the devices in this process's namespace, so that one command deletes them
)

// These scripts run in this process's namespace. Their arguments are listed in NewNetwork.
const (
	createSwitch = `
		ip link add name switch0 up group $1 type bridge
		ip address add ${2}254/24 dev switch0
		ip route replace ${2}0/24 dev switch0 congctl cubic`

	// The queues are one hop away from the host, like a cloud's limit. On the host's own device,
	// its kernel would slow the sockets down instead of dropping their packets. The congestion
	// control is Linux's default, whatever this host uses.
	attachHost = `
		group=$1 subnet=$2 n=$3 pid=$4 rate=$5 queue=$6
		ip link add name hop$n up group $group type bridge
		ip link add name host$n group $group type veth peer name eth0 netns $pid
		ip link add name from$n group $group type veth peer name to$n
		ip link set dev host$n master hop$n up
		ip link set dev from$n master hop$n up
		ip link set dev to$n master switch0 up
		for device in from$n to$n; do
			tc qdisc add dev $device root tbf rate ${rate}bit latency ${queue}us burst 32kb
		done
		nsenter --net --target $pid sh -ec "
			ip link set dev lo up
			ip link set dev eth0 gso_max_size 16000 up # half a burst
			ip address add $subnet$n/24 dev eth0
			ip route replace ${subnet}0/24 dev eth0 congctl cubic"`
)

// NewNetwork creates a network of that many hosts. It also needs tc and nsenter.
func NewNetwork(hosts int, link Link) (*Network, error) {
	if !inside() {
		return nil, errors.New("call hostfault.Enter first, to keep bridges and queues away from the real network")
	}
	if err := run(createSwitch, "sh", "-es", deviceGroup, subnet); err != nil {
		return nil, err
	}
	n := new(Network)
	for host := range hosts {
		err := n.createNamespace()
		if err == nil {
			err = run(attachHost, "sh", "-es", deviceGroup, subnet, strconv.Itoa(host+1), n.pid(host),
				strconv.Itoa(link.BitsPerSecond), fmt.Sprint(link.Queue.Microseconds()))
		}
		if err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	return n, nil
}

// createNamespace starts a process in a new namespace. It reads a pipe from this process, so it
// exits no later than this one.
func (n *Network) createNamespace() error {
	holder := exec.Command("unshare", "--net", "sh", "-c", "echo; read _")
	if _, err := holder.StdinPipe(); err != nil {
		return err
	}
	entered, err := holder.StdoutPipe()
	if err != nil {
		return err
	}
	if err := holder.Start(); err != nil {
		return err
	}
	n.holders = append(n.holders, holder)
	if _, err := entered.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("unshare cannot create a network namespace: %w", err)
	}
	return nil
}

func (n *Network) pid(host int) string { return strconv.Itoa(n.holders[host].Process.Pid) }

// Address returns the address of a port on a host. The first host is 0.
func (n *Network) Address(host, port int) string { return fmt.Sprintf("%s%d:%d", subnet, host+1, port) }

// Command returns the command line that runs a program on a host, until this process exits.
func (n *Network) Command(host int, program string, args ...string) []string {
	return append([]string{"nsenter", "--net", "--target", n.pid(host), "setpriv", "--pdeathsig", "KILL", program}, args...)
}

// Close removes the network.
func (n *Network) Close() error {
	err := run("", "ip", "link", "delete", "group", deviceGroup)
	for _, holder := range n.holders {
		holder.Process.Kill()
		holder.Wait()
	}
	return err
}
