package transport

import (
	"net"
	"strconv"
	"strings"

	"github.com/hashicorp/raft"
)

// MemberAddress returns a member's address for Raft's configuration. It includes the ID of the
// member's data directory if that is known, because a vote belongs to a data directory.
func MemberAddress(hostPort, directory string) raft.ServerAddress {
	if directory == "" {
		return raft.ServerAddress(hostPort)
	}
	return raft.ServerAddress(hostPort + "/" + directory)
}

// CutAddress splits the result of [MemberAddress]. directory is empty if the address has none.
func CutAddress(a raft.ServerAddress) (hostPort, directory string) {
	hostPort, directory, _ = strings.Cut(string(a), "/")
	return hostPort, directory
}

// HostPorts returns the members with the data directory stripped from each address, for display or
// dialing.
func HostPorts(members []raft.Server) []raft.Server {
	plain := make([]raft.Server, len(members))
	for i, s := range members {
		hostPort, _ := CutAddress(s.Address)
		s.Address = raft.ServerAddress(hostPort)
		plain[i] = s
	}
	return plain
}

// SplitAddress splits host:port. It rejects a host that contains whitespace, as from a
// space-separated list.
func SplitAddress(addr string) (host string, port int, err error) {
	host, p, err := net.SplitHostPort(addr)
	if err == nil && strings.ContainsAny(host, " \t\r\n") {
		err = &net.AddrError{Err: "space in host", Addr: addr}
	}
	if err != nil {
		return "", 0, err
	}
	n, err := strconv.ParseUint(p, 10, 16)
	return host, int(n), err
}

// Dialable reports whether other nodes can connect to addr. They cannot if it has no host, an
// unspecified one such as 0.0.0.0, or port 0.
func Dialable(addr string) bool {
	host, port, err := SplitAddress(addr)
	ip := net.ParseIP(host)
	return err == nil && host != "" && port != 0 && (ip == nil || !ip.IsUnspecified())
}

// Voters returns the number of voters among the members.
func Voters(members []raft.Server) (voters int) {
	for _, s := range members {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return voters
}
