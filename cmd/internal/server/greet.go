package server

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/admin"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
)

// greet prints the node's addresses, and two commands to try.
func greet(w io.Writer, f *flags, n *node.Node, how guide) {
	where := "data in " + node.DefaultDataDir
	switch {
	case f.Dev:
		where = "everything in memory"
	case f.Data != "":
		where = "data in " + f.Data
	}
	fmt.Fprintf(w, "Watchcast %s is ready, %s\n\n", n.ID(), where)
	fmt.Fprintf(w, "  NATS    %s\n", cmp.Or(dialableURL(n.NATSURL()), node.Off))
	if n.HTTPURL() != "" {
		fmt.Fprintf(w, "  HTTP    %s\n", dialableURL(n.HTTPURL()))
	}
	if n.Leader() != n.ID() {
		fmt.Fprintf(w, "  leader  %s\n", n.Leader())
	}
	if n.NATSURL() == "" { // the sample commands need NATS
		fmt.Fprint(w, "\nCtrl-C stops the node.\n")
		return
	}
	server := ""
	if at := dialableURL(n.NATSURL()); !strings.HasSuffix(at, "//"+node.DefaultNATS) {
		server = " -s " + at
	}
	who := ""
	if f.NATSConfig != "" {
		who = ", with the users and TLS of " + f.NATSConfig
	}
	watch, put := how(server, f)
	fmt.Fprintf(w, `
Watch a key, and change it from another terminal%s:

  %s
  %s

Ctrl-C stops the node.
`, who, watch, put)
}

// guide returns sample commands that watch and change a key. server is the flag that selects the
// server, or "" if none is needed.
type guide func(server string, f *flags) (watch, put string)

func withNATS(server string, f *flags) (watch, put string) {
	watchRoot, kvRoot := f.roots()
	return fmt.Sprintf("nats sub%s %s.mykey", server, watchRoot), fmt.Sprintf("nats req%s %s.put.mykey hello", server, kvRoot)
}

func (f *flags) roots() (watch, kv string) {
	return cmp.Or(f.WatchRoot, protocol.DefaultWatchRoot), cmp.Or(f.KVRoot, protocol.DefaultKVRoot)
}

func withWatchcast(server string, f *flags) (watch, put string) {
	if watchRoot, kvRoot := f.roots(); watchRoot != protocol.DefaultWatchRoot || kvRoot != protocol.DefaultKVRoot { // commands need both
		server += " --watch-root " + watchRoot + " --kv-root " + kvRoot
	}
	return "watchcast watch" + server + " mykey", "watchcast put" + server + " mykey hello"
}

// dialableURL converts a URL with a listen address to one that this host can dial. It returns a
// list of URLs, or anything that it cannot parse, unchanged.
func dialableURL(listen string) string {
	u, err := url.Parse(listen)
	if err != nil {
		return listen
	}
	host, port, err := net.SplitHostPort(u.Host)
	if err != nil {
		return listen
	}
	u.Host = net.JoinHostPort(admin.DialHost(host), port)
	return u.String()
}
