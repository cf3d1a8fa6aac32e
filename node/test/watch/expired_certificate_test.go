package watch_test

import (
	"crypto/tls"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestSettingsOutliveAnExpiredCertificate: a service starts from its file, warns once, and catches
// up once it is valid.
func TestSettingsOutliveAnExpiredCertificate(t *testing.T) {
	t.Parallel()
	a, files, config := newApp(t), clustertest.NewAuthority(t).Issue(), clustertest.SingleInMemory(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, clustertest.TLSBlock(files, false))
	n := clustertest.StartReady(t, config)
	var ahead atomic.Int64 // a node does not load an expired certificate, so the client's clock moves instead
	clock := natsgo.Secure(&tls.Config{Time: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }})
	ca := func(o *natsgo.Options) error { return errors.Join(clock(o), natsgo.RootCAs(files.CA)(o)) }
	urls := n.NATSURL() + ",nats://" + freeport.Address(t)
	a.runOnce(n, a.dial(urls, ca))
	clustertest.Put(t, n, "app.workers", "16")
	ahead.Store(int64(24 * time.Hour))
	if _, err := nats.Dial(wait.Bounded(t), n.NATSURL(), ca); err == nil || !strings.Contains(err.Error(), "has expired") {
		t.Fatalf("without AllowOffline, Dial returned %v, want an expired certificate", err)
	}

	s := a.startFromFile(a.dial(urls, ca))
	a.awaitLog("has expired")
	retrying, err := nats.Dial(wait.Bounded(t), n.NATSURL(), ca, natsgo.RetryOnFailedConnect(true))
	if err != nil {
		t.Fatal(err)
	}
	defer retrying.Close()
	withFile, withoutFile := newApp(t), newApp(t)
	withFile.o.Cache = a.o.Cache
	other := withFile.startFromFile(retrying)
	if _, err := withoutFile.open(wait.Bounded(t), retrying); err == nil || !strings.Contains(err.Error(), "has expired") {
		t.Errorf("without a file or AllowOffline, the start returned %v, want an expired certificate", err)
	}

	ahead.Store(0)
	a.awaitCurrent(s, 16)
	withFile.awaitCurrent(other, 16)
	if warnings := a.log.Lines("has expired"); len(warnings) != 1 {
		t.Errorf("the service logged %q, want one warning", warnings)
	}
}
