package service_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestResumeList checks that a list can be resumed after any key: from the same state while
// that is kept, and otherwise from the current one.
func TestResumeList(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.StartWith(t, backend, service.Options{AckTime: 100 * time.Millisecond})
	backend.Fill(2000, 1000)
	first := k.Ask("kv.list", "", nil)
	if _, _, failure := first.Next(); failure != nil {
		t.Fatal(failure)
	}
	k.WaitInterrupted()
	backend.Write(protocol.Operation{Key: "k.001998", Delete: true}, "")
	backend.Write(protocol.Operation{Key: "z é%", Value: []byte("new")}, "")

	rest := func(after, at string) *kvtest.ListReader {
		t.Helper()
		reader := k.Ask("kv.list", "", nats.Header{protocol.HeaderAfter: {after}, protocol.HeaderAt: {at}})
		if failure := reader.All(); failure != nil {
			t.Fatal(failure)
		}
		return reader
	}
	if same := rest("k.001997", fmt.Sprint(first.Revision)); same.Revision != first.Revision || len(same.Changes) != 2 || same.Changes[0].Key != "k.001998" {
		t.Errorf("with the state kept: %d keys at revision %d; want 2 at %d", len(same.Changes), same.Revision, first.Revision)
	}
	k.Restart()
	if now := rest("k.001997", fmt.Sprint(first.Revision)); now.Revision != first.Revision+2 || len(now.Changes) != 2 || now.Changes[0].Key != "k.001999" {
		t.Errorf("with the state dropped: keys %q at revision %d", now.Keys(), now.Revision)
	}
	if end := rest("z%20%C3%A9%25", "0"); len(end.Changes) != 0 {
		t.Errorf("after the last key: %q, want none", end.Keys())
	}
	for name, value := range map[string]string{protocol.HeaderAfter: "%zz", protocol.HeaderAt: "7"} {
		if failure := k.Ask("kv.list", "", nats.Header{name: {value}}).All(); failure == nil || failure.Code != protocol.CodeBadRequest {
			t.Errorf("%s is %s: %v", name, value, failure)
		}
	}
}

// TestEnough checks that a client can end a list, which otherwise waits for acknowledgements.
func TestEnough(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.StartWith(t, backend, service.Options{AckTime: time.Hour})
	backend.Fill(2000, 1000)
	first, _, failure := k.Ask("kv.list", "", nil).Next()
	if failure != nil {
		t.Fatal(failure)
	}
	if err := k.Client.Publish(first.Reply, []byte("enough")); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the place of the list is free", func() bool { return k.Service.OpenListings() == 0 })
}
