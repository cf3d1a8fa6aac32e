package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const latencies = `{"name":"fleet-latency-50-p50","samples":[12,10,11],"rounds":{"bare NATS":[7,8,9]}}
{"name":"fleet-latency-50-p99","samples":[70,80,90]}
{"name":"fleet-latency-200-p50","samples":[30,35,28],"rounds":{"bare NATS":[25,26,27]}}
`

func TestPlotNamesItsStores(t *testing.T) {
	dir := t.TempDir()
	if err := run(strings.NewReader(latencies), dir); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(filepath.Join(dir, "latency.svg"))
	if svg := string(data); err != nil || !strings.Contains(svg, watchcast) || !strings.Contains(svg, "bare NATS") || strings.Contains(svg, "etcd") {
		t.Errorf("the plot should show %s and bare NATS, but not etcd; error: %v", watchcast, err)
	}
}

func TestSeriesHasMedianAndRange(t *testing.T) {
	s := latency.series([]result{
		{Name: "fleet-latency-50-p50", Samples: []float64{15, 10, 11}},
		{Name: "fleet-latency-50-p99", Samples: []float64{70}},
	}, watchcast)
	if len(s.XYs) != 1 || s.XYs[0].X != 50 || s.XYs[0].Y != 11 || s.YErrors[0].Low != 1 || s.YErrors[0].High != 4 {
		t.Errorf("got %+v, want 11 at 50, ranging from 10 to 15", s)
	}
}

func TestBadInputWritesNothing(t *testing.T) {
	for input, want := range map[string]string{`{"name":"failover"}`: "no results for latency.svg", "NAME  MEDIAN": "not the output of bench --json"} {
		dir := t.TempDir()
		err := run(strings.NewReader(input), dir)
		if files, _ := os.ReadDir(dir); err == nil || !strings.Contains(err.Error(), want) || len(files) > 0 {
			t.Errorf("got %v and %d files, want %q and none", err, len(files), want)
		}
	}
}
