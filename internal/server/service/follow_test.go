package service_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// TestFollowRequestsAreBoundedByMemory: a request takes memory only until it has its reply.
func TestFollowRequestsAreBoundedByMemory(t *testing.T) {
	t.Parallel()
	k := kvtest.StartWith(t, kvtest.NewBackend(), service.Options{Memory: 2 << 20})
	codeFor := func(patterns string) string {
		m, err := k.Client.RequestMsgWithContext(k.Ctx, natstest.Follow(t, k.Client, "kv.since", patterns).Request())
		if err != nil {
			t.Fatal(err)
		}
		return m.Header.Get(micro.ErrorCodeHeader)
	}
	if code := codeFor(strings.Repeat("a.b.>\n", 1000)); code != "413" {
		t.Errorf("a request beyond the share of memory got %q, want 413", code)
	}
	for i := range 1000 {
		if code := codeFor(fmt.Sprint("k", i)); code != "" {
			t.Fatalf("request %d got %s", i, code)
		}
	}
}
