package connect

import (
	"cmp"
	"net"
	"os"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/hostport"
)

// localNodeURL returns the local node's URL, from its environment or its config file. Without
// either, it returns the default.
func localNodeURL() string {
	listens := os.Getenv(cli.Environment + "_NATS")
	if listens == "" {
		text, err := textfile.Read(cmp.Or(os.Getenv(cli.Environment+"_CONFIG"), cli.NodeSettings))
		if err != nil {
			return DefaultServer
		}
		documents, err := document.ParseYAML(text)
		if err != nil || len(documents) == 0 || documents[0].Member("nats").Text == "" {
			return DefaultServer
		}
		listens = documents[0].Member("nats").Text
	}
	host, port, err := net.SplitHostPort(hostport.Complete(listens, hostport.NATSPort, "nats", "tls", "tcp"))
	if err != nil {
		port = listens // a bare port
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	return "nats://" + net.JoinHostPort(host, port)
}
