package node

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestBackupScheduleHungDisk: a disk that hangs is reported after a period, and a node that closes does not wait for it.
func TestBackupScheduleHungDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &schedule{node: &Node{log: slog.New(slog.DiscardHandler), config: Config{BackupEvery: time.Hour}}, began: time.Now()}
		ctx, cancel := context.WithCancel(t.Context())
		moves, ended := make(chan struct{}), make(chan struct{})
		go func() {
			s.attempt(ctx, func(context.Context) (next time.Time, err error) { <-moves; return next, nil })
			close(ended)
		}()
		time.Sleep(time.Hour - 1)
		if s.failing(time.Now()) {
			t.Error("it counts as hung before a period is over")
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		if !s.failing(time.Now()) || !strings.Contains(s.status().Error, "check whether its disk hangs") {
			t.Errorf("after a period the status is %+v", s.status())
		}
		cancel()
		<-ended
		close(moves)
	})
}
