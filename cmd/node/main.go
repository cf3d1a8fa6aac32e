// Command node runs a Watchcast node; see node --help.
package main

import (
	"github.com/watchcast/watchcast/internal/cli"
	"github.com/watchcast/watchcast/internal/cli/server"
)

func main() {
	cli.Main(server.Node)
}
