package admin_test

import (
	"os"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/server"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

func TestMain(m *testing.M) {
	clitest.RunAsProgram(func() { cli.Main(server.Node) })
	longtest.SetParallel(4)
	os.Exit(m.Run())
}
