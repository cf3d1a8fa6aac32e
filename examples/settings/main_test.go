package main

import (
	"context"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestSettings(t *testing.T) {
	n := nodetest.Start(t)
	reports, err := n.Watch(wait.Bounded(t), "status.app.>")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	used, done := make(chan settings, 10), make(chan error)
	go func() { done <- run(ctx, n.NATSURL(), func(s settings) { used <- s }) }()
	for _, step := range []struct{ workers, report string }{
		{"", `"state":"ok"`}, {"many", "app.workers"}, {"0", "it must be at least 1"}, {"8", `"state":"ok"`},
	} {
		if step.workers != "" {
			if _, err := n.Put(ctx, "app.workers", []byte(step.workers)); err != nil {
				t.Fatal(err)
			}
		}
		for report := ""; !strings.Contains(report, step.report); {
			e, err := reports.Next(ctx)
			if err != nil {
				t.Fatalf("no report contains %s: %v", step.report, err)
			}
			report = string(e.Value)
		}
	}
	stop()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if first, second := <-used, <-used; first != (settings{"info", 4}) || second != (settings{"info", 8}) {
		t.Errorf("used %v and %v; want the defaults, and then 8 workers", first, second)
	}
}
