package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const (
	latencies = `{"name":"fleet-latency-50-p50","samples":[12,10,11],"rounds":{"bare NATS":[7,8,9]}}
{"name":"fleet-latency-50-p99","samples":[70,80,90]}
{"name":"fleet-latency-200-p50","samples":[30,35,28],"rounds":{"bare NATS":[25,26,27]}}
`
	starts = `{"name":"fleet-scale-900","samples":[3,4,5],"rounds":{"etcd":[6,7,8]}}
{"name":"fleet-scale-longest-put","samples":[0.1]}
`
)

func TestPlotsNameTheirStores(t *testing.T) {
	dir := t.TempDir()
	if err := run(strings.NewReader(latencies+starts), dir); err != nil {
		t.Fatal(err)
	}
	for file, names := range map[string][2]string{"latency.svg": {"bare NATS", "etcd"}, "fleet-start.svg": {"etcd", "bare NATS"}} {
		data, err := os.ReadFile(filepath.Join(dir, file))
		if svg := string(data); err != nil || !strings.Contains(svg, watchcast) || !strings.Contains(svg, names[0]) || strings.Contains(svg, names[1]) {
			t.Errorf("%s should show %s and %s, but not %s; error: %v", file, watchcast, names[0], names[1], err)
		}
	}
}

func TestSeriesHasMedianAndRange(t *testing.T) {
	s := charts[0].series([]result{
		{Name: "fleet-latency-50-p50", Samples: []float64{15, 10, 11}},
		{Name: "fleet-latency-50-p99", Samples: []float64{70}},
	}, watchcast)
	if len(s.XYs) != 1 || s.XYs[0].X != 50 || s.XYs[0].Y != 11 || s.YErrors[0].Low != 1 || s.YErrors[0].High != 4 {
		t.Errorf("got %+v, want 11 at 50, ranging from 10 to 15", s)
	}
}

func TestBadInputWritesNothing(t *testing.T) {
	for input, want := range map[string]string{latencies: "no results for fleet-start.svg", "NAME  MEDIAN": "not the output of bench --json"} {
		dir := t.TempDir()
		err := run(strings.NewReader(input), dir)
		if files, _ := os.ReadDir(dir); err == nil || !strings.Contains(err.Error(), want) || len(files) > 0 {
			t.Errorf("got %v and %d files, want %q and none", err, len(files), want)
		}
	}
}
