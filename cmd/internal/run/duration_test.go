package run

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
)

// TestSeconds: every time may be a number of seconds.
func TestSeconds(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{"5": 5 * time.Second, "0.5": 500 * time.Millisecond, "0": 0, "250ms": 250 * time.Millisecond, "-1": -time.Second} {
		f := &runFlags{}
		if code, done := connect.ParseFlags(f, "run", "", "", []string{"k", "--settle=" + text, "--kill-after=" + text, "--wait=" + text}, io.Discard, io.Discard); done || f.Settle != want || f.KillAfter != want || f.Wait != want {
			t.Errorf("%s is %v, %v and %v, exit code %d; want %v", text, f.Settle, f.KillAfter, f.Wait, code, want)
		}
	}
	for _, text := range []string{"soon", "", "inf", "1e99", "5 s"} {
		var stderr bytes.Buffer
		if code := Run(t.Context(), []string{"k", "--settle=" + text}, nil, io.Discard, &stderr); code != cli.Usage || !strings.Contains(stderr.String(), "--settle") || strings.Count(stderr.String(), "\n") != 1 {
			t.Errorf("%q: exit code %d, said %q", text, code, &stderr)
		}
	}
}
