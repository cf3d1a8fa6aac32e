// The kernel cannot pace the clients of a Multipath TCP listener, and nats-server has no such option.
//go:debug multipathtcp=0

// Command node runs a Watchcast node; see node --help.
package main

import (
	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/server"
)

func main() {
	cli.Main(server.Node)
}
