package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// historyCost measures how much history slows down puts over NATS. It alternates between two
// clusters of three nodes that differ only in that setting. The writers overwrite their keys, so
// every put adds a version.
var historyCost = &measure{
	name:    "history-cost",
	figures: []figure{{"history-cost", "ratio", atLeast(0.95)}},
	full:    size{samples: 15, duration: 2 * time.Second},
	tiny:    size{samples: 2, duration: 30 * time.Millisecond},
	run: func(ctx context.Context, e env, s size) ([]finding, error) {
		var arms []func() (float64, error)
		for _, enabled := range []bool{true, false} {
			cluster, err := watchcast.start(ctx, e.dir, 3)
			if err != nil {
				return nil, err
			}
			defer cluster.stop()
			if err := setHistory(ctx, cluster.members[0], enabled); err != nil {
				return nil, err
			}
			arm := func() (float64, error) { return watchcast.putsPerSecond(ctx, cluster.members, s.duration) }
			if _, err := arm(); err != nil { // fills the history, so that the samples show its steady state
				return nil, err
			}
			arms = append(arms, arm)
		}
		puts, err := interleave(ctx, s.samples, arms...)
		if err != nil {
			return nil, err
		}
		return []finding{{samples: ratios(puts[0], puts[1]), compare: map[string]float64{
			"puts/s, history on":  median(puts[0]),
			"puts/s, history off": median(puts[1]),
		}}}, nil
	},
}

func setHistory(ctx context.Context, m *member, enabled bool) error {
	url := strings.TrimSuffix(m.health, "/readyz") + "/v1/retention"
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, url, strings.NewReader(fmt.Sprintf(`{"enabled":%t}`, enabled)))
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
		return fmt.Errorf("PUT %s: %s: %s", url, resp.Status, body)
	}
	return nil
}
