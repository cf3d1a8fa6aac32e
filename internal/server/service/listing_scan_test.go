package service_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// startScanning starts a service with three keys, whose lists of kvtest.Scan continue until the
// test ends them.
func startScanning(t *testing.T) (*kvtest.Backend, *kvtest.KV) {
	backend := kvtest.NewBackend()
	backend.Fill(3, 1)
	backend.Scanning.Store(true)
	return backend, kvtest.StartWith(t, backend, service.Options{AckTime: time.Hour})
}

func asGoClient(h nats.Header) nats.Header {
	h.Set(protocol.HeaderEncoding, string(protocol.Binary))
	return h
}

// TestScansBlockNoSmallList: more scans than there are slots take neither the turn nor the slot of
// another list.
func TestScansBlockNoSmallList(t *testing.T) {
	t.Parallel()
	backend, k := startScanning(t)
	resumed := nats.Header{protocol.HeaderAfter: {"a"}} // so that no scan stops for lack of acknowledgements
	var scans []*kvtest.ListReader
	for _, more := range []int{service.MaxListings, 2} {
		for range more {
			scans = append(scans, k.Ask("kv.list", kvtest.Scan, resumed))
		}
		wait.Eventually(t, "the scans release their slots", func() bool { return k.Service.LongScans() == len(scans) })
	}
	small := k.Ask("kv.list", "k.>", nil)
	if failure := small.All(); failure != nil || len(small.Changes) != 3 {
		t.Fatalf("the small list has %d entries, %v; want 3", len(small.Changes), failure)
	}
	backend.Scanning.Store(false)
	for _, scan := range scans {
		if failure := scan.All(); failure != nil || len(scan.Changes) != 3 || scan.Chunks != 1 {
			t.Fatalf("a resumed scan has %d entries in %d chunks, %v; want 3 in one", len(scan.Changes), scan.Chunks, failure)
		}
	}
	wait.Eventually(t, "all slots are free", func() bool { return k.Service.LongScans() == 0 && k.Service.OpenListings() == 0 })
}

// TestScanWaitsForSilentClient: a scan stops once its empty chunks fill the window, and completes
// if the client returns.
func TestScanWaitsForSilentClient(t *testing.T) {
	t.Parallel()
	backend, k := startScanning(t)
	scan := k.Ask("kv.list", kvtest.Scan, asGoClient(nats.Header{}))
	for range protocol.MaxOpenChunks {
		if m, c, failure := scan.Next(); failure != nil || c.Last || len(m.Data) > 0 {
			t.Fatalf("got chunk %+v with %d bytes, %v; want an empty one", c, len(m.Data), failure)
		}
	}
	wait.Eventually(t, "the scan stops", func() bool { return k.Service.LongScans() == 0 })
	backend.Scanning.Store(false)
	if failure := scan.All(); failure != nil || len(scan.Changes) != 3 {
		t.Errorf("the scan has %d entries, %v; want 3", len(scan.Changes), failure)
	}
}

// TestPlainScanStartsWithItsEntries: nats req prints only the first chunk, so that must not be
// empty.
func TestPlainScanStartsWithItsEntries(t *testing.T) {
	t.Parallel()
	backend, k := startScanning(t)
	plain := k.Ask("kv.list", kvtest.Scan, nil)
	wait.Eventually(t, "the scan is long", func() bool { return k.Service.LongScans() == 1 })
	later := k.Ask("kv.list", kvtest.Scan, asGoClient(nats.Header{}))
	for range 2 {
		if _, _, failure := later.Next(); failure != nil {
			t.Fatal(failure)
		}
	}
	backend.Scanning.Store(false)
	if failure := plain.All(); failure != nil || len(plain.Changes) != 3 || plain.Chunks != 1 {
		t.Errorf("the scan has %d entries in %d chunks, %v; want 3 in one", len(plain.Changes), plain.Chunks, failure)
	}
}

func TestClientEndsScan(t *testing.T) {
	t.Parallel()
	_, k := startScanning(t)
	m, _, failure := k.Ask("kv.since", kvtest.Scan, asGoClient(since("0"))).Next()
	if failure != nil {
		t.Fatal(failure)
	}
	if err := k.Client.Publish(m.Reply, []byte(protocol.AckEnough)); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the reply ends", func() bool { return k.Service.LongScans() == 0 && k.Service.OpenListings() == 0 })
}
