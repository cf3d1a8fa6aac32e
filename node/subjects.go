package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// checkSubjects keeps the node from replying to another cluster's clients; see
// [membership.Members.CheckSubjects].
func (n *Node) checkSubjects(ctx context.Context) error {
	n.startup.at(func() string { return "listening for other clusters on its NATS servers" })
	return n.members.CheckSubjects(ctx, n.members.ClusterID())
}

// places identifies the node's NATS servers and subjects for [datadir.Dir.HasServed]. Each external
// server is a place of its own, because the list may change while the NATS cluster stays the same.
// The embedded server is in another place whenever its routes change.
func (c *Config) places() (places []string) {
	roots := cmp.Or(c.Subjects.Watch, protocol.DefaultWatchRoot) + " " + cmp.Or(c.Subjects.KV, protocol.DefaultKVRoot)
	if c.NATSURL == "" {
		routes := slices.Sorted(slices.Values(c.JoinRoutes))
		return []string{strings.Join(append([]string{roots, "embedded", c.Routes}, routes...), " ")}
	}
	for server := range strings.SplitSeq(c.NATSURL, ",") {
		if server = strings.TrimSpace(server); !strings.Contains(server, "://") {
			server = "nats://" + server
		}
		if u, err := url.Parse(server); err == nil && u.Host != "" { // without the credentials
			places = append(places, roots+" "+net.JoinHostPort(strings.ToLower(u.Hostname()), cmp.Or(u.Port(), strconv.Itoa(natsgo.DefaultPort))))
		}
	}
	return places
}

func (n membersNode) FollowBeacons(receive func(protocol.Beacon)) (stop func(), err error) {
	subject := n.config.Subjects.Beacon()
	sub, err := n.broker.Service.Subscribe(subject, func(msg *natsgo.Msg) {
		if b, err := protocol.DecodeBeacon(msg); err == nil {
			receive(b)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("node: subscribe to %s: %w", subject, err)
	}
	return func() { _ = sub.Unsubscribe() }, nil // it fails only if the connection is closed
}
