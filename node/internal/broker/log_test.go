package broker

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/logging"
)

// TestServerLogIsLimited: the same error about many clients is logged once. A failed route or a lost connection
// is a warning, not an error.
func TestServerLogIsLimited(t *testing.T) {
	var out bytes.Buffer
	b := logger{log: logging.Limit(slog.New(slog.NewTextHandler(&out, nil)))}
	for i := range 100 {
		b.Errorf(fmt.Sprintf("192.0.2.1:%d - cid:%d - \"a - b\" - authentication error - User %%q", i, i), "u")
	}
	if n := strings.Count(out.String(), "\n"); n != 1 || !strings.Contains(out.String(), "cid:0") {
		t.Errorf("%d lines; want only the first:\n%s", n, &out)
	}
	for _, format := range []string{routeFailed + " (attempt 1): %v", "192.0.2.1:9 - rid:9 - " + connectionLost + "%v"} {
		out.Reset()
		b.Errorf(format, syscall.ECONNREFUSED)
		if !strings.Contains(out.String(), "level=WARN") || !strings.Contains(out.String(), "refused") {
			t.Errorf("said %q", &out)
		}
	}
}
