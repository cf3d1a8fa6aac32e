package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

// probeTimeout is how long a server may take to say what it is.
const probeTimeout = 3 * time.Second

// target is what a command requires of the node at --http. The zero value accepts any node of the
// cluster that the key commands use.
type target struct {
	unused     bool // the command sends no request
	single     bool // the command acts on that very node, so a list is ambiguous
	leader     bool
	anyCluster bool // the command is about this host, or chooses the cluster itself
	probe      bool // it accepts misspelled variables, as the node does whose environment it shares

	// limit bounds the comparison of the clusters, for a report that must be quick during an outage.
	limit time.Duration
}

// httpCommand is the flags of a command that embed [httpFlags].
type httpCommand interface {
	endpoint() *httpFlags
	target() target
}

func (f *httpFlags) endpoint() *httpFlags { return f }

func (*httpFlags) target() target { return target{} }

// parse is [cli.Parse] for a command that sends HTTP requests. Unless done is true, it leaves the
// address of one node in --http.
func parse(ctx context.Context, flags httpCommand, name, text string, args []string, stdout, stderr io.Writer, options ...kong.Option) (code int, done bool) {
	parser, code, done := cli.Parse(flags, name, text, args, stdout, stderr, options...)
	f, t := flags.endpoint(), flags.target()
	if done || t.unused {
		return code, done
	}
	var err error
	if !t.anyCluster && !t.probe {
		err = cli.CheckVariables(parser.Model, "SERVER", "CONTEXT")
	}
	if err == nil {
		err = f.chooseNode(ctx, t)
	}
	if err != nil {
		cli.PrintUsageError(stderr, name, err)
		return cli.Usage, true
	}
	if !t.anyCluster && !slices.ContainsFunc(args, namesNode) {
		if err := f.checkCluster(ctx, name, t.limit); err != nil {
			fmt.Fprintf(stderr, "%s: %s\n", name, cli.OneLine(err))
			return cli.Failed, true
		}
	}
	return cli.OK, false
}

// namesNode reports whether an argument is a flag that says which node is meant.
func namesNode(arg string) bool {
	flag, _, _ := strings.Cut(arg, "=")
	return flag == "--http" || flag == "--config"
}

// chooseNode replaces a list in --http with its best address: the leader's if the command needs
// it, or else the first that is ready, or else the first that responds. The command's own request
// is never sent to a second node, because the first may have applied it.
func (f *httpFlags) chooseNode(ctx context.Context, t target) error {
	if !IsHTTPList(f.HTTP) {
		return nil
	}
	var nodes []httpFlags
	for address := range strings.FieldsFuncSeq(f.HTTP, func(r rune) bool { return r == ',' || r == ' ' }) {
		n := *f
		n.HTTP = address
		if _, err := n.url(readyPath); err != nil {
			return err
		}
		nodes = append(nodes, n)
	}
	switch {
	case len(nodes) == 0:
		return errors.New("--http is empty; pass the host:port of the node's --http")
	case len(nodes) > 1 && t.single:
		return errors.New("--http lists several nodes, but this command acts on one; pass its address as --http")
	}
	best := nodeSilent
	*f = nodes[0]
	for _, n := range nodes {
		if rank := n.rank(ctx, t.leader); rank > best {
			*f, best = n, rank
		}
		if best == nodeSuitable {
			break
		}
	}
	return nil
}

// How well a node suits a command.
const (
	nodeSilent = iota
	nodeUnready
	nodeFollower // but the command needs the leader
	nodeSuitable
)

func (f httpFlags) rank(ctx context.Context, needsLeader bool) int {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	resp, err := f.get(ctx, readyPath)
	if err != nil {
		return nodeSilent
	}
	resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusServiceUnavailable:
		return nodeUnready
	case resp.StatusCode != http.StatusOK:
		return nodeSilent
	}
	// Unlike readiness, the status needs a login, which a node may hold back.
	if resp, err = f.get(ctx, "/v1/status"); err == nil {
		defer resp.Body.Close()
	}
	var s node.Status
	switch {
	case err == nil && resp.StatusCode == http.StatusServiceUnavailable:
		return nodeUnready
	case !needsLeader:
		return nodeSuitable
	case err != nil || resp.StatusCode != http.StatusOK || json.NewDecoder(resp.Body).Decode(&s) != nil || s.Leader != s.ID:
		return nodeFollower
	}
	return nodeSuitable
}

// checkCluster returns an error if the environment sends the key commands to another cluster than
// that at --http, because the user may mean either. If one of them does not identify itself, the
// command proceeds: it may be needed to end that outage. A limit of 0 means the usual timeouts.
func (f httpFlags) checkCluster(ctx context.Context, name string, limit time.Duration) error {
	if f.HTTP == node.Off || !connect.EnvironmentNamesServer() {
		return nil
	}
	if limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	id, url := environmentCluster(ctx, name, limit)
	if id != "" && clusterid.Differ(id, f.localCluster(ctx)) {
		return fmt.Errorf("the node at %s belongs to another cluster than %s, which get and put use; pass --http %[1]s for the first, or the --http of a node of the second",
			f.HTTP, url)
	}
	return nil
}

// environmentCluster returns the ID and the URL of the cluster that the key commands use, or "". It
// disconnects before it returns, so that a report does not count this client.
func environmentCluster(ctx context.Context, name string, limit time.Duration) (id, url string) {
	other := natsRestore{connectLimit: limit}
	if _, failed := other.connect(name, io.Discard); failed {
		return "", ""
	}
	defer other.session.Close()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	list, err := other.session.List(ctx, "_", nats.StaleRead(0)) // any key will do
	if err != nil {
		return "", ""
	}
	defer list.Close()
	position, _ := clusterid.ParsePosition(list.Position())
	return position.Cluster, other.session.URL
}
