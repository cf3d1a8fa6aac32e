package natstest

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"
)

// ServiceStats returns what a service of package micro has counted.
func ServiceStats(t testing.TB, ctx context.Context, conn *nats.Conn, service string) (stats micro.Stats) {
	t.Helper()
	m, err := conn.RequestWithContext(ctx, "$SRV.STATS."+service, nil)
	if err == nil {
		err = json.Unmarshal(m.Data, &stats)
	}
	if err != nil {
		t.Fatalf("statistics of %s: %v", service, err)
	}
	return stats
}
