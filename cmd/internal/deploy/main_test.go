package deploy_test

import (
	"os"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

func TestMain(m *testing.M) {
	longtest.SetParallel(8)
	os.Exit(m.Run())
}
