package follow

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

func TestWaitDoesNotLimitLoading(t *testing.T) {
	for _, c := range []struct {
		sending, ends time.Duration
		cause         error
	}{
		{0, time.Second, context.DeadlineExceeded},
		{time.Minute, time.Second + time.Minute + stallTimeout, errStalled},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			wait, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			var arriving atomic.Bool
			ctx, cancel := whileLoading(t.Context(), wait, &arriving)
			defer cancel()
			for time.Since(start) < c.sending {
				arriving.Store(true)
				time.Sleep(3 * time.Second)
			}
			<-ctx.Done()
			if took := time.Since(start); took != c.ends || !errors.Is(context.Cause(ctx), c.cause) {
				t.Errorf("ended after %v with %v; want %v, %v", took, context.Cause(ctx), c.ends, c.cause)
			}
		})
	}
}

func TestInitialKeysCountAsProgress(t *testing.T) {
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.a", "1")
	client, err := nats.Dial(t.Context(), n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	k := &Source{Pattern: "app.>", session: &connect.Session{Client: client}, reporter: connect.NewReporter("test", io.Discard)}
	m, err := k.openMirror(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if !k.arriving.Load() {
		t.Error("the mirror reported no progress")
	}
}
