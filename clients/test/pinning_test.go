//go:build clients

package clients_test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/nodetest"
)

// TestAddressIsPinnedOnlyAfterATimeout: an address may be out of reach where the name works, as
// with NO_PROXY or filtered IPv6. Python is not affected, because it uses no proxy, and remembers
// which addresses work.
func TestAddressIsPinnedOnlyAfterATimeout(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	for faults, want := range map[string]string{
		"ECONNRESET ECONNREFUSED":           "kv.test kv.test kv.test",
		"503 late503 late503":               "kv.test kv.test kv.test 192.0.2.2",
		"late503 ok late503":                "kv.test kv.test kv.test kv.test",
		"lateECONNRESET lateECONNRESET":     "kv.test kv.test 192.0.2.2",
		"lateECONNREFUSED lateECONNREFUSED": "kv.test kv.test kv.test",
		"timeout 403 timeout 403":           "kv.test 192.0.2.2 kv.test 192.0.2.3 kv.test",
		"timeout":                           "kv.test 192.0.2.2",
		"timeout ECONNRESET":                "kv.test 192.0.2.2 kv.test",
		"timeout timeout timeout":           "kv.test 192.0.2.2 kv.test 192.0.2.3",
		"timeout ECONNREFUSED ECONNREFUSED": "kv.test 192.0.2.2 192.0.2.3 kv.test",
	} {
		if got := start(t, nil, javascript.script("pinning"), append([]string{n.HTTPURL()}, strings.Fields(faults)...)...).line(); got != want {
			t.Errorf("after %s, the attempts went to %q, want %q", faults, got, want)
		}
	}
}
