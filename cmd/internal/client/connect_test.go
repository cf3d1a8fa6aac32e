package client

import (
	"testing"
	"time"
)

// TestPatienceWithServers: a server that hangs does not use up the time in which others would answer.
func TestPatienceWithServers(t *testing.T) {
	for _, c := range []struct {
		servers     string
		limit, want time.Duration
	}{
		{"a", 0, 5 * time.Second},
		{"a", time.Second, time.Second},
		{"a,b,c", 0, 2 * time.Second},
		{"a,b,c", 10 * time.Second, 2 * time.Second},
		{"a,b,c", time.Second, time.Second}, // not less for each of many servers: one that is far away needs some time
	} {
		if got := (&connection{Server: c.servers, limit: c.limit}).patience(); got != c.want {
			t.Errorf("with %s and %v an attempt takes %v; want %v", c.servers, c.limit, got, c.want)
		}
	}
}
