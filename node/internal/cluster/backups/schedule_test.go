package backups

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestBackupScheduleHungDisk: a hung disk is reported after one interval, and does not block a
// closing node.
func TestBackupScheduleHungDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := New(nil, nil, Options{Every: time.Hour, Logger: slog.New(slog.DiscardHandler)})
		ctx, cancel := context.WithCancel(t.Context())
		moves, ended := make(chan struct{}), make(chan struct{})
		go func() {
			s.attempt(ctx, func(context.Context) (next time.Time, err error) { <-moves; return next, nil })
			close(ended)
		}()
		time.Sleep(time.Hour - 1)
		if s.Failing(time.Now()) {
			t.Error("the backup counts as hung before one period has passed")
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		if !s.Failing(time.Now()) || !strings.Contains(s.Status().Error, "check whether its disk is hung") {
			t.Errorf("status after one period = %+v, want a failure that suspects a hung disk", s.Status())
		}
		cancel()
		<-ended
		close(moves)
	})
}
