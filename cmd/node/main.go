// Command node runs a Watchcast node; see node --help.
package main

import (
	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/server"
)

func main() {
	cli.Main(server.Node)
}
