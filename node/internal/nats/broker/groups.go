package broker

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/nats/delivery"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

const (
	minGroup    = 4           // subscriptions to one subject
	groupPeriod = time.Second // between searches for new subscriptions

	// perExamined lengthens that period, so that a search takes about a hundredth of a core.
	perExamined = 20 * time.Microsecond
)

// groups returns those of the embedded server. It is nil with another version of nats-server.
func (b *Broker) groups() *delivery.Groups { return b.auth().groups }

const groupsOffMessage = "groups of subscribers are off with this version of nats-server, so the fan-out is slower and clients take more memory; build with the supported version"

// regroup keeps the groups current until ctx is done, or logs why there are none.
func (b *Broker) regroup(ctx context.Context) {
	if b.groups() == nil {
		b.log.Warn(groupsOffMessage, "version", server.VERSION, "supported", unexported.Version)
		return
	}
	e := &b.options.Embedded
	least, period := cmp.Or(e.MinGroup, minGroup), cmp.Or(e.GroupPeriod, groupPeriod)
	for examined := 0; lifecycle.Tick(ctx, period+(time.Duration(examined)*perExamined).Truncate(period)); {
		b.groups().Share(b.backlogBudget.Load(), b.Server().NumClients())
		examined = b.groups().Regroup(least)
	}
}
