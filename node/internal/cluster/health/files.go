package health

import (
	"context"
	"sync/atomic"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// toleratedChecks is the number of consecutive checks that may find a rejected file before it is a
// problem. A certificate and its key are replaced one at a time, and do not match in between.
const toleratedChecks = 5

// fileCheck notices a file that the node cannot reload. The node keeps running with the previous
// content, so the operator's change has no effect, and the next start fails.
type fileCheck struct {
	rejected atomic.Pointer[string] // describes the file; nil if there is no problem
}

// run calls rejectedFile once per [reload.Period], until ctx ends. It then waits only briefly for a
// call in progress, so that the node can still close while the file system with its certificates or
// tokens hangs.
func (f *fileCheck) run(ctx context.Context, rejectedFile func() string) {
	polling, stopped := context.WithCancel(context.Background())
	go func() {
		defer stopped()
		f.poll(ctx, rejectedFile)
	}()
	<-ctx.Done()
	timing.Sleep(polling, reload.Period)
}

func (f *fileCheck) poll(ctx context.Context, rejectedFile func() string) {
	for failures := 0; lifecycle.Tick(ctx, reload.Period); {
		file := rejectedFile()
		failures++
		if file == "" {
			failures = 0
			f.rejected.Store(nil)
		} else if failures > toleratedChecks {
			f.rejected.Store(&file)
		}
	}
}

func (f *fileCheck) problem() string {
	file := f.rejected.Load()
	if file == nil {
		return ""
	}
	return "this node cannot use its new " + *file + ", so the previous version stays in effect, and a restart may fail; see its log for the reason"
}
