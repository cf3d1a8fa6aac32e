package history_test

import (
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestMain(m *testing.M) { keystest.Main(m) }
