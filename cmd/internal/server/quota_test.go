package server

import (
	"log/slog"
	"math"
	"regexp"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestStatusShowsQuotaUsage(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	f, _, done := parseNode("node", "", []string{"--max-data-bytes", "4096"}, &out, &out)
	if done {
		t.Fatal(&out)
	}
	n := nodetest.Start(t, func(c *node.Config) { c.MaxDataBytes = f.config(nil).MaxDataBytes })
	if _, err := n.Put(t.Context(), "k", make([]byte, 1024-201)); err != nil {
		t.Fatal(err)
	}
	Program("node").status(t.Context(), []string{"--http", n.HTTPURL()}, &out, &out)
	if !regexp.MustCompile(`(?m)^data +1.0 KiB of 4.0 KiB \(25%\)$`).MatchString(out.String()) {
		t.Errorf("status prints:\n%s", &out)
	}
	if text := dataText(node.DataSize{}); !strings.Contains(text, "not reported") {
		t.Errorf("for an older node, status prints %q", text)
	}
}

func TestMemoryLimitComesFromTheCgroup(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	t.Setenv("AUTOMEMLIMIT", "0.9")
	for name, c := range map[string]struct {
		cgroup     memlimit.Provider
		gomemlimit string
		want       int64
	}{
		"cgroup":          {memlimit.Limit(10 << 30), "", 9 << 30},
		"GOMEMLIMIT wins": {memlimit.Limit(10 << 30), "off", math.MaxInt64},
		"no cgroup":       {func() (uint64, error) { return 0, memlimit.ErrNoCgroup }, "", math.MaxInt64},
	} {
		t.Setenv("GOMEMLIMIT", c.gomemlimit)
		debug.SetMemoryLimit(math.MaxInt64)
		var log strings.Builder
		limitMemory(slog.New(slog.NewTextHandler(&log, nil)), c.cgroup)
		if got := debug.SetMemoryLimit(-1); got != c.want || log.Len() > 0 {
			t.Errorf("%s: the limit is %d, want %d; log: %q", name, got, c.want, &log)
		}
	}
}
