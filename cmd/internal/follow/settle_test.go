package follow

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
)

// TestSettle: changes close to each other are told once, and changes without an end from time to time.
func TestSettle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		changed, news := make(chan struct{}), make(chan struct{}, 1)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go settle(ctx, changed, time.Second, func() { connect.Notify(news) })
		for range 3 {
			changed <- struct{}{}
			time.Sleep(900 * time.Millisecond)
			if len(news) > 0 {
				t.Fatal("told before it was quiet")
			}
		}
		time.Sleep(101 * time.Millisecond)
		if len(news) != 1 {
			t.Fatal("not told when it was quiet")
		}
		<-news
		for begin := time.Now(); len(news) == 0; time.Sleep(500 * time.Millisecond) {
			if time.Since(begin) > (maxSettles+1)*time.Second {
				t.Fatal("not told while changes go on")
			}
			changed <- struct{}{}
		}
	})
}
