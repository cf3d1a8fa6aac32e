package broker

import (
	"log/slog"
	"os/exec"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestRestartWhileSpawningProcesses: an application that starts child processes can stop a node and
// restart it on the same address, although a child holds the parent's listeners between fork and
// exec.
func TestRestartWhileSpawningProcesses(t *testing.T) {
	t.Parallel()
	var children sync.WaitGroup
	end := make(chan struct{})
	for range 4 {
		children.Go(func() {
			for {
				select {
				case <-end:
					return
				default:
					exec.Command("true").Run()
				}
			}
		})
	}
	defer children.Wait()
	defer close(end)
	o := Options{
		ID:       "n1",
		Logger:   slog.New(slog.NewTextHandler(t.Output(), nil)),
		Embedded: Embedded{Listen: freeport.Address(t), MaxPayload: 1024, MaxClients: 100},
	}
	for range 20 {
		b, err := Start(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		b.Close()
	}
}
