package timing

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, step := range []struct {
			d, took time.Duration
			want    bool
		}{
			{-time.Second, 0, true},
			{time.Second, time.Second, true},
			{time.Hour, 59 * time.Second, false},
			{0, 0, false},
		} {
			start := time.Now()
			got := Sleep(ctx, step.d)
			took := time.Since(start)
			if got != step.want || took != step.took {
				t.Errorf("Sleep(%v) = %v after %v, want %v after %v", step.d, got, took, step.want, step.took)
			}
		}
	})
}

func TestBetween(t *testing.T) {
	for _, c := range []struct {
		low, high time.Duration
		want      []time.Duration
	}{
		{2, 4, []time.Duration{2, 3, 4}},
		{0, 0, []time.Duration{0}},
		{0, -1, []time.Duration{0}},
	} {
		seen := make(map[time.Duration]bool)
		for range 1000 { // misses one of three values with a probability below 1e-175
			seen[Between(c.low, c.high)] = true
		}
		got := slices.Sorted(maps.Keys(seen))
		if !slices.Equal(got, c.want) {
			t.Errorf("Between(%v, %v) returned %v, want %v", c.low, c.high, got, c.want)
		}
	}
}

func TestBackoff(t *testing.T) {
	var b Backoff
	for range 2 {
		got := []time.Duration{b.Next(3, 20), b.Next(3, 20), b.Next(3, 20), b.Next(3, 20), b.Next(3, 5), b.Next(15, 20)}
		want := []time.Duration{3, 6, 12, 20, 5, 15}
		if !slices.Equal(got, want) {
			t.Errorf("Next returned %v, want %v", got, want)
		}
		b.Reset()
	}
}

func TestWakeNeverBlocks(t *testing.T) {
	Wake(nil)
	ch := make(chan struct{}, 1)
	Wake(ch)
	Wake(ch)
	if len(ch) != 1 {
		t.Errorf("Wake left %d signals pending, want 1", len(ch))
	}
}
