package client

import (
	"cmp"
	"net"
	"os"

	"go.yaml.in/yaml/v3"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/textfile"
)

// nodeServer returns the URL of the node on this machine, from its environment or its settings file. Without either it
// is that of a node with default settings.
func nodeServer() string {
	listens := os.Getenv(cli.Environment + "_NATS")
	if listens == "" {
		text, err := textfile.Read(cmp.Or(os.Getenv(cli.Environment+"_CONFIG"), cli.NodeSettings))
		var settings struct {
			NATS string `yaml:"nats"`
		}
		if err != nil || yaml.Unmarshal(text, &settings) != nil || settings.NATS == "" {
			return defaultServer
		}
		listens = settings.NATS
	}
	host, port, err := net.SplitHostPort(listens)
	if err != nil {
		port = listens // a port alone
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	return "nats://" + net.JoinHostPort(host, port)
}
