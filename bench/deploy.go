package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/watchcast/watchcast/nats"
)

// deploy compares watchcast deploy of a tree with an import of the same keys and a rollout.
var deploy = func() *measure {
	m := comparison{
		name:   "deploy",
		title:  "200 files, 4,000 keys, 100 reporting consumers",
		nodes:  3,
		stores: []*store{watchcast},
		trials: []trial{{run: deployOneChange, columns: []column{
			{"time", "s", "deploy, s", nil},
			{"baseline", "s", "import and rollout, s", nil},
			{"ratio", "x", "ratio", []ratio{{watchcast, atMost(1.2), nil}}},
			{"rejection", "s", "rejection of too many keys, s", []ratio{{watchcast, atMost(2), nil}}},
		}}},
	}.measure()
	m.group = ""
	m.full = size{samples: 3, watchers: 100, count: 200, duration: 1500 * time.Millisecond}
	m.tiny = size{samples: 1, watchers: 2, count: 2, duration: time.Millisecond}
	return m
}()

const (
	keysPerFile  = 20
	deployRounds = 5
)

// deployOneChange takes size.count files. It pauses for size.duration before each change, because a
// consumer reports at most once per second.
func deployOneChange(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	dir, err := os.MkdirTemp("", "deploy")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	tree, single := filepath.Join(dir, "config"), filepath.Join(dir, "all.yaml")
	change := 0
	timeChange := func(files int, run func() error) (float64, error) {
		change++
		if err := writeSettings(tree, single, files, change); err != nil {
			return 0, err
		}
		if _, err := await(ctx, time.After(size.duration)); err != nil {
			return 0, err
		}
		began := time.Now()
		err := run()
		return time.Since(began).Seconds(), err
	}
	load := func() error { return runCommand(ctx, members[0], "import", single, "--prefix", "shop", "--delete") }
	if _, err := timeChange(size.count, load); err != nil {
		return nil, err
	}
	clients, err := s.clients(ctx, members, size.watchers)
	if err != nil {
		return nil, err
	}
	defer hangUp(clients)
	if err := startReporting(ctx, members, clients, "shop.>"); err != nil {
		return nil, err
	}
	deployTree := func() error {
		return runCommand(ctx, members[0], "deploy", tree, "--prefix", "shop", "--rollout", reportPrefix, "--force") // the baseline changes the same key
	}
	var deploys, baselines []float64
	for range deployRounds {
		deployed, err := timeChange(size.count, deployTree)
		if err != nil {
			return nil, err
		}
		baseline, err := timeChange(size.count, func() error {
			if err := load(); err != nil {
				return err
			}
			return awaitRollout(ctx, members[0], len(clients))
		})
		if err != nil {
			return nil, err
		}
		deploys, baselines = append(deploys, deployed), append(baselines, baseline)
	}
	rejection, err := timeChange(size.count+nats.MaxLargeOperations/keysPerFile+1, deployTree)
	if err == nil || !strings.Contains(err.Error(), "too large for one revision") {
		return nil, errors.Join(errors.New("a tree with too many new keys was not rejected"), err)
	}
	return []float64{median(deploys), median(baselines), median(deploys) / median(baselines), rejection}, nil
}

// writeSettings writes the same keys as a tree and as a single file. Only one of them depends on
// change. The names are padded, so that both have the same order, and neither changes the other's ranks.
func writeSettings(tree, single string, files, change int) error {
	if err := os.MkdirAll(tree, 0o755); err != nil {
		return err
	}
	var all strings.Builder
	for i := range files {
		var text strings.Builder
		for k := range keysPerFile {
			fmt.Fprintf(&text, "  setting%d: value-%d\n", k, change)
			change = 0
		}
		fmt.Fprintf(&all, "service%03d:\n%s", i, &text)
		if err := os.WriteFile(filepath.Join(tree, fmt.Sprintf("service%03d.yaml", i)), []byte(text.String()), 0o644); err != nil {
			return err
		}
	}
	return os.WriteFile(single, []byte(all.String()), 0o644)
}
