package http_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/http/usage"
)

// usageAt returns the usage of a prefix as of a time, and its rows with totals in place of rates.
func usageAt(t *testing.T, n *node.Node, prefix string, now time.Time) (u census.Usage, rows []string) {
	t.Helper()
	parts := clustertest.Inside(n)
	u, err := usage.Scan{Keys: parts.Machine.Outline(), Pause: t.Context().Err}.Top(prefix, parts.Ring, now)
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range append(u.Branches, u.Total) {
		rows = append(rows, fmt.Sprintf("%s %d %d %.0f %.0f", b.Match, b.Keys, b.Bytes, b.Changes*u.Seconds, b.Written*u.Seconds))
	}
	return u, rows
}

func TestUsageCountsOneLevel(t *testing.T) {
	t.Parallel()
	n, began := startSampled(t).Node, time.Now()
	for _, key := range []string{"a", "a.", "a.b", "a.b", "a.c.d", "a.c.e", "a b.c", "gone.k"} {
		clustertest.Put(t, n, key, "0123456789")
	}
	if _, err := n.Delete(t.Context(), "gone.k"); err != nil {
		t.Fatal(err)
	}
	for prefix, want := range map[string][]string{
		"":      {"a.> 3 643 4 40", "a%20b.> 1 215 1 10", "a%2E 1 212 1 10", "a 1 211 1 10", "gone.> 0 0 2 10", "> 6 1281 9 80"},
		"a.":    {"a.c.> 2 430 2 20", "a.b 1 213 2 20", "a.> 3 643 4 40"},
		"none.": {"none.> 0 0 0 0"},
	} {
		if _, got := usageAt(t, n, prefix, began); !slices.Equal(got, want) {
			t.Errorf("the usage of %q is %q; want %q", prefix, got, want)
		}
	}
	later, _ := usageAt(t, n, "", time.Now().Add(2*time.Minute))
	if data := n.Status().Data; later.Seconds != 60 || later.Total.Changes != 0 || later.Total.Bytes != data.Bytes-data.Reserved {
		t.Errorf("two minutes later, the usage is %+v; want no changes in 60 s, and the bytes of %+v", later, data)
	}
	abandoned := usage.Scan{Keys: clustertest.Inside(n).Machine.Outline(), Pause: func() error { return context.Canceled }}
	if _, err := abandoned.Top("", clustertest.Inside(n).Ring, began); !errors.Is(err, context.Canceled) {
		t.Errorf("an abandoned scan returns %v", err)
	}
}

func TestUsageKeepsTheLargestAndTheBusiest(t *testing.T) {
	t.Parallel()
	n, began := startSampled(t).Node, time.Now()
	for i := range 150 {
		clustertest.Put(t, n, fmt.Sprintf("p%d.k", i%50), strings.Repeat("v", 100))
		clustertest.Put(t, n, "z-hot.k", "")
	}
	clustertest.Put(t, n, "z-large.k", strings.Repeat("v", 200))
	clustertest.Put(t, n, "z-written.k", strings.Repeat("v", 9000))
	clustertest.Put(t, n, "z-written.k", "")
	u, rows := usageAt(t, n, "", began)
	if strings.Count(fmt.Sprint(rows), "z-") != 3 || len(u.Branches) != 20 || u.Omitted != 33 || u.Total.Keys != 53 {
		t.Errorf("the rows are %q, and %d are omitted; want 20 of 53, including all three z-", rows, u.Omitted)
	}
}
