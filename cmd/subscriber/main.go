// Command subscriber prints the changes of keys; see subscriber --help.
package main

import (
	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/watch"
)

func main() { cli.Main(watch.Subscriber) }
