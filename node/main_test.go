package node

import (
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestMain fails if a closed node has left a goroutine running.
func TestMain(m *testing.M) {
	if file := os.Getenv(natsServerFile); file != "" {
		if err := runNATSServer(file); err != nil {
			os.Stderr.WriteString(err.Error() + "\n")
			os.Exit(1)
		}
		return
	}
	longtest.AtOnce(9)
	goleak.VerifyTestMain(m)
}
