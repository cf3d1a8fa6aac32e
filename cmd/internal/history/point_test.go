package history

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestParsePoint(t *testing.T) {
	now := time.Date(2026, 12, 21, 12, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"15m": "2026-12-21T10:45:00Z", "2026-12-21T10:03:11Z": "2026-12-21T10:03:11Z", "2026-12-21 10:03": "2026-12-21T09:03:00Z",
		"2026-12-21T10:03+02:00": "2026-12-21T08:03:00Z", "2026-12-21": "2026-12-20T23:00:00Z",
		"2026-12-21T12:00:00Z": "in the future", "1,110": "pass a revision", "-5m": "pass a revision", "0001-01-01T00:00:00Z": "pass a revision",
	} {
		p, err := parsePoint(text, now)
		if got := fmt.Sprint(p.time.UTC().Format(time.RFC3339), " ", err); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}
