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

// TestDurationsAcceptSeconds: every duration flag also accepts a plain number of seconds.
func TestDurationsAcceptSeconds(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"5": 5 * time.Second, "0.5": 500 * time.Millisecond, "0": 0, "250ms": 250 * time.Millisecond, "-1": -time.Second,
	} {
		f := &runFlags{}
		args := []string{"k", "--settle=" + text, "--kill-after=" + text, "--wait=" + text}
		code, done := connect.ParseFlags(f, "run", "", "", args, io.Discard, io.Discard)
		if done || f.Settle != want || f.KillAfter != want || f.Wait != want {
			t.Errorf("%s is %v, %v and %v, exit code %d; want %v", text, f.Settle, f.KillAfter, f.Wait, code, want)
		}
	}
	for _, text := range []string{"soon", "", "inf", "1e99", "5 s"} {
		var stderr bytes.Buffer
		code := Run(t.Context(), []string{"k", "--settle=" + text}, nil, io.Discard, &stderr)
		if code != cli.Usage || !strings.Contains(stderr.String(), "--settle") || strings.Count(stderr.String(), "\n") != 1 {
			t.Errorf("%q: exit code %d, stderr %q", text, code, &stderr)
		}
	}
}
