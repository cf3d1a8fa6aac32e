package access_test

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// verifyWith returns a tls section that requires client certificates, with one more setting.
func verifyWith(files node.RaftTLS, setting string) string {
	return strings.Replace(clustertest.TLSBlock(files, true), "verify: true", "verify: true, "+setting, 1)
}

func presenting(files node.RaftTLS) []natsgo.Option {
	return []natsgo.Option{natsgo.RootCAs(files.CA), natsgo.ClientCert(files.Cert, files.Key), natsgo.Timeout(wait.Timeout), natsgo.NoReconnect()}
}

// TestPinnedCertificatesAreReloaded: removing a certificate from pinned_certs disconnects its
// clients and no others, and adding one admits it.
func TestPinnedCertificatesAreReloaded(t *testing.T) {
	t.Parallel()
	authority := clustertest.NewAuthority(t)
	own, kept, removed, added := authority.Issue(), authority.Issue(), authority.Issue(), authority.Issue()
	pinning := func(clients ...node.RaftTLS) string {
		var pins []string
		for _, files := range clients {
			pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
			if err != nil {
				t.Fatal(err)
			}
			pins = append(pins, fmt.Sprintf(`"%x"`, sha256.Sum256(pair.Leaf.RawSubjectPublicKeyInfo)))
		}
		return verifyWith(own, "pinned_certs: ["+strings.Join(pins, ", ")+"]")
	}
	config := clustertest.SingleInMemory(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, pinning(kept, removed))
	n := clustertest.StartReady(t, config)
	stays, goes := clustertest.Connect(t, n.NATSURL(), presenting(kept)...), clustertest.Connect(t, n.NATSURL(), presenting(removed)...)
	if admits(n, presenting(added)...) {
		t.Error("a certificate that is not pinned was accepted")
	}
	publisher := clustertest.Inside(n).Broker.Publisher
	before, _ := publisher.GetClientID()

	replace(t, config.NATSConfig, pinning(kept, added))
	wait.Eventually(t, "the client of the removed certificate is disconnected", goes.IsClosed)
	wait.Eventually(t, "the added certificate is accepted", func() bool { return admits(n, presenting(added)...) })
	if admits(n, presenting(removed)...) {
		t.Error("the removed certificate is still accepted")
	}
	if err := stays.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Errorf("client with a pinned certificate: %v", err)
	}
	if after, err := publisher.GetClientID(); err != nil || after != before {
		t.Errorf("ID of the node's own connection = %d, %v; want %d", after, err, before)
	}

	// Removing tls takes a restart, so the pins still apply.
	replace(t, config.NATSConfig, clustertest.OneUser)
	login := natsgo.UserInfo("app", "secret")
	wait.Eventually(t, "the new user is accepted", func() bool { return admits(n, append(presenting(kept), login)...) })
	if admits(n, append(presenting(removed), login)...) {
		t.Error("the removed certificate was accepted after tls was removed from the file")
	}
}

// TestOCSPPeerIsEnforced: with ocsp_peer, a certificate is rejected unless its responder confirms
// it.
func TestOCSPPeerIsEnforced(t *testing.T) {
	t.Parallel()
	var asked atomic.Bool
	responder := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked.Store(true)
		w.WriteHeader(http.StatusNotFound)
	}))
	t.Cleanup(responder.Close)
	authority := clustertest.NewAuthority(t)
	files, log := authority.Issue(), &clustertest.Log{}
	config := clustertest.SingleInMemory(t)
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	config.NATSConfig = clustertest.NATSConfigFile(t, verifyWith(files, "ocsp_peer: {verify: true, ca_timeout: 30}"))
	n := clustertest.StartReady(t, config)

	unconfirmed := authority.Issue(func(c *x509.Certificate) { c.OCSPServer = []string{responder.URL} })
	if admitted := admits(n, presenting(unconfirmed)...); admitted || !asked.Load() {
		t.Errorf("admitted = %v and responder queried = %v, want false and true", admitted, asked.Load())
	}
	if !admits(n, presenting(authority.Issue())...) {
		t.Error("a certificate without a responder was rejected")
	}

	replace(t, config.NATSConfig, verifyWith(files, "ocsp_peer: false"))
	wait.Eventually(t, "the log reports that the change needs a restart", func() bool { return len(log.Lines("settings=tls.ocsp_peer")) == 1 })
}
