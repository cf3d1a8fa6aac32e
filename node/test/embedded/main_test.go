package embedded_test

import (
	"testing"

	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }
