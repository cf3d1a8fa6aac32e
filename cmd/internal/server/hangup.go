package server

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"golang.org/x/term"
)

// handleHangups keeps SIGHUP from terminating the process, because operators send it to servers to
// reload their files. The returned context is canceled only if the node was started in a terminal
// that has since closed. done stops the goroutine.
func handleHangups(ctx context.Context, log *slog.Logger) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancel(ctx)
	inTerminal := term.IsTerminal(int(os.Stdin.Fd())) && !signal.Ignored(syscall.SIGHUP) // nohup makes the process ignore SIGHUP
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-hangups:
			case <-ctx.Done():
				return
			}
			if inTerminal && !term.IsTerminal(int(os.Stdin.Fd())) {
				cancel()
				return
			}
			log.Info("nothing to reload: the node reloads certificates, keys and tokens automatically; other options require a restart", "signal", "SIGHUP")
		}
	})
	return ctx, func() {
		signal.Stop(hangups)
		cancel()
		wg.Wait()
	}
}
