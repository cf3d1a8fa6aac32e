package follow

import (
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// swappable is a node that holds the key app.ours. A node of another cluster can replace it at the
// same address.
type swappable struct {
	*node.Node
	t       *testing.T
	address string
}

func startSwappable(t *testing.T) *swappable {
	s := &swappable{t: t, address: freeport.Address(t)}
	s.start()
	clitest.Put(t, s.Node, "app.ours", "1")
	return s
}

func (s *swappable) start() {
	s.Node = nodetest.Start(s.t, func(c *node.Config) { c.NATS = s.address })
}

func (s *swappable) swap() {
	if err := s.Close(); err != nil {
		s.t.Fatal(err)
	}
	s.start()
}

// flagsFor returns the flags for following the keys at url without delay.
func flagsFor(t *testing.T, url string) *Flags {
	f := new(Flags)
	if _, done := connect.ParseFlags(f, "test", "", "", []string{"--server", url, "--settle=0"}, io.Discard, t.Output()); done {
		t.Fatal("the flags were rejected")
	}
	return f
}

// TestEventsOfAnotherClusterAreNotShown: after a reconnect, they may arrive before any reply or
// beacon that would reveal another cluster, and must not reach the keys.
func TestEventsOfAnotherClusterAreNotShown(t *testing.T) {
	t.Parallel()
	n := startSwappable(t)
	var onlyEvents atomic.Bool
	var events atomic.Int32
	link := faultnet.NewLossyLink(t, n.address, func(subject string) bool {
		if strings.HasPrefix(subject, "_watch_bundles.app.") {
			events.Add(1)
			return false
		}
		return onlyEvents.Load()
	})
	stderr := new(clitest.Buffer)
	k, err := flagsFor(t, link.URL()).Open(t.Context(), mirror.One("app.>"), mirror.Source{Check: acceptOnce()}, connect.NewReporter("test", stderr))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	onlyEvents.Store(true)
	n.swap()
	// Each put creates the key, so that no event refers to a change that was missed.
	wait.Eventually(t, "events of the other cluster arrive", func() bool {
		clitest.Put(t, n.Node, "app.theirs", "1")
		if events.Load() > 20 {
			return true
		}
		clitest.Delete(t, n.Node, "app.theirs")
		return false
	})
	onlyEvents.Store(false)
	wait.Eventually(t, "the other cluster is rejected", func() bool {
		rejected := strings.Contains(stderr.String(), "wrong cluster")
		if _, ok := k.Keys().Get("app.theirs"); ok {
			t.Fatal("the source has a key of the other cluster")
		}
		return rejected
	})
}

// acceptOnce returns a check that accepts only the first cluster.
func acceptOnce() func(*Keys) error {
	var once sync.Once
	var first string
	return func(keys *Keys) error {
		once.Do(func() { first = keys.Cluster })
		if keys.Cluster != first {
			return KeptErrorf("wrong cluster")
		}
		return nil
	}
}
