package run

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// guardTimeout replaces the timeout of hold's requests, which has no flag.
const guardTimeout = time.Second

// startHolding holds svc.web with clear text. The channel receives the error with which that ends.
func startHolding(t *testing.T, url string) <-chan error {
	t.Helper()
	reporter := connect.NewReporter("hold", new(clitest.Buffer))
	flags := connect.ServerFlags{Server: url, InboxPrefix: "_INBOX", ConnectTimeout: wait.Timeout}
	s, err := connect.Open(flags, connect.SubjectFlags{}, reporter, nats.ClientOptions{Timeout: guardTimeout})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	h, ended := &heldKey{client: s, key: "svc.web", value: []byte("clear"), ttl: time.Hour, reporter: reporter}, make(chan error, 1)
	t.Cleanup(background(t.Context(), func(ctx context.Context) { ended <- h.hold(ctx) }))
	return ended
}

// writeOnlyAccount starts a node on external NATS, and returns the URL for an account that imports
// only writes. If overheard is set, a client of that account subscribes to everything, so that
// reads time out instead of having no responders.
func writeOnlyAccount(t *testing.T, overheard bool, adjust ...func(*node.Config)) (*node.Node, string) {
	t.Helper()
	o, err := server.ProcessConfigFile(clitest.TempFile(t, "nats.conf", `authorization { timeout: 30 }
		accounts {
			STORE { users = [{user: node, password: p}], exports = [{service: "kv.>", response_type: stream}] }
			APP {
				users = [{user: app, password: p}]
				imports = [{service: {account: STORE, subject: "kv.put.>"}}, {service: {account: STORE, subject: "kv.renew.>"}}]
			}
		}`))
	if err != nil {
		t.Fatal(err)
	}
	hub, _ := natstest.Serve(t, o)
	url := func(user string) string { return fmt.Sprintf("nats://%s:p@%s", user, hub.Addr()) }
	if overheard {
		subscribe(t, url("app"), ">", func(*natsgo.Msg) {})
	}
	return nodetest.Start(t, append(adjust, func(c *node.Config) { c.NATS, c.NATSURL = "", url("node") })...), url("app")
}

func subscribe(t *testing.T, url, subject string, handle natsgo.MsgHandler) {
	t.Helper()
	conn := natstest.Connect(t, url)
	if _, err := conn.Subscribe(subject, handle); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, wait.Bounded(t), conn)
}

// observePuts counts puts without their retries, and notes whether one has had a value.
func observePuts(t *testing.T, url string) (puts *atomic.Int64, sent *atomic.Bool) {
	t.Helper()
	var ids sync.Map
	puts, sent = new(atomic.Int64), new(atomic.Bool)
	subscribe(t, url, "kv.put.>", func(m *natsgo.Msg) {
		if _, isRetry := ids.LoadOrStore(m.Header.Get(protocol.HeaderRequestID), true); !isRetry {
			puts.Add(1)
		}
		if len(m.Data) > 0 {
			sent.Store(true)
		}
	})
	return puts, sent
}

func TestHoldInAnAccountThatImportsOnlyWrites(t *testing.T) {
	t.Parallel()
	for _, overheard := range []bool{false, true} {
		n, url := writeOnlyAccount(t, overheard)
		startHolding(t, url)
		wait.Eventually(t, fmt.Sprint("the key is held; overheard: ", overheard), func() bool {
			_, err := n.Get(t.Context(), "svc.web")
			return err == nil
		})
	}
}

// TestHoldThatCannotReadReportsAFullStore: that rejection also shows that the key is absent.
func TestHoldThatCannotReadReportsAFullStore(t *testing.T) {
	t.Parallel()
	n, url := writeOnlyAccount(t, true, func(c *node.Config) { c.MaxDataBytes = 1_000_000 })
	for i, size := 0, 1<<18; size > 0; i++ {
		if _, err := n.Put(wait.Bounded(t), fmt.Sprint(i), make([]byte, size-1)); errors.Is(err, node.ErrQuotaExceeded) {
			size /= 2
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if err := natstest.Receive(t, wait.Bounded(t), "hold ends", startHolding(t, url)); !errors.Is(err, nats.ErrQuotaExceeded) {
		t.Errorf("hold returned %v, want %v", err, nats.ErrQuotaExceeded)
	}
}

// TestHoldChecksForASealedValueAfterAnOutage: no number of unanswered reads lets hold send clear
// text.
func TestHoldChecksForASealedValueAfterAnOutage(t *testing.T) {
	t.Parallel()
	wait.Unpaused(t, guardTimeout, func() error {
		hub, _ := natstest.StartBroker(t)
		n := nodetest.Start(t, func(c *node.Config) { c.NATS, c.NATSURL = "", hub.ClientURL() })
		clitest.Put(t, n, "svc.web", typed.SealedPrefix)
		puts, sent := observePuts(t, hub.ClientURL())
		var repaired atomic.Bool
		link := faultnet.NewLossyLink(t, hub.Addr().String(), func(subject string) bool {
			return !repaired.Load() && strings.HasPrefix(subject, "_INBOX")
		})
		ended := startHolding(t, link.URL())
		wait.Eventually(t, "hold has looked for a leader three times", func() bool { return puts.Load() >= 3 || sent.Load() })
		if sent.Load() {
			t.Fatal("hold has sent clear text during the outage")
		}
		repaired.Store(true)
		wait.Eventually(t, "hold ends or writes", func() bool { return len(ended) > 0 || sent.Load() })
		if sent.Load() {
			return errors.New("hold has sent clear text after the outage")
		}
		if err := <-ended; !strings.Contains(fmt.Sprint(err), "svc.web is sealed") {
			t.Errorf("hold returned %v, want an error about the sealed value", err)
		}
		return nil
	})
}

// TestHoldChecksForASealedValueAfterASecondOutage: a leader replies to the writes between two reads,
// but both reads are lost.
func TestHoldChecksForASealedValueAfterASecondOutage(t *testing.T) {
	t.Parallel()
	n, url := writeOnlyAccount(t, true)
	clitest.Put(t, n, "svc.web", typed.SealedPrefix)
	puts, sent := observePuts(t, url)
	startHolding(t, url)
	wait.Eventually(t, "hold has found a leader three times", func() bool { return puts.Load() >= 3 || sent.Load() })
	if sent.Load() {
		t.Fatal("hold has sent clear text for a key that it has not read")
	}
	clitest.Delete(t, n, "svc.web")
	wait.Eventually(t, "the key is held", func() bool {
		_, err := n.Get(t.Context(), "svc.web")
		return err == nil
	})
}
