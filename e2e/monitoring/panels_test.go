package monitoring

import (
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
)

// TestPanels: the dashboard shows votes, elections, dropped writes, free disk space, and when
// certificates expire. Nodes without a certificate or a disk are left out.
func TestPanels(t *testing.T) {
	series := maps.Clone(well)
	series[`watchcast_term{job="c",node="n1"}`] = "2x114 5x5"
	series[`watchcast_disk_free_bytes{job="c",node="none"}`] = "_x119 Inf"
	series[`watchcast_dropped_writes_total{job="c",node="n1"}`] = "0+120x120"
	want := map[string][]float64{
		"Writes":                 {2}, // only the dropped ones have a series here
		"Voters":                 {3},
		"Elections":              {3},
		"Free disk space":        {200, 120}, // what is free, and what is needed
		"Certificates expire in": {2600000 - 7200},
	}
	for _, p := range panels(t) {
		if want[p.Title] == nil {
			continue
		}
		var shown []float64
		for _, target := range p.Targets {
			for _, sample := range result(t, series, strings.NewReplacer("$job", "c", "$__rate_interval", "4m").Replace(target.Expr)) {
				shown = append(shown, math.Round(sample.F))
			}
		}
		if !slices.Equal(shown, want[p.Title]) {
			t.Errorf("%s shows %v; want %v", p.Title, shown, want[p.Title])
		}
		delete(want, p.Title)
	}
	for title := range want {
		t.Errorf("the dashboard has no panel %q", title)
	}
}
