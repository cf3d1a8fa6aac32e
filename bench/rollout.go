package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os/exec"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/nats"
)

// rollout measures how long watchcast rollout waits for a fleet of reporting mirrors, and what
// their reports cost in between.
var rollout = func() *measure {
	m := comparison{
		name:   "rollout",
		title:  "900 reporting consumers",
		nodes:  3,
		stores: []*store{watchcast},
		trials: []trial{{run: rollOut, columns: []column{
			{"time", "s", "put to exit, s", []ratio{{watchcast, atMost(2), nil}}},
			{"longest-put", "s", "longest other put, s", []ratio{{watchcast, atMost(0.3), nil}}},
			{"idle-cpu", "ms/s", "idle CPU of all nodes, ms/s", nil},
			{"idle-cpu-without", "ms/s", "without reports, ms/s", nil},
			{"idle-entries", "entries/s", "idle log entries/s", nil},
		}}},
	}.measure()
	m.group = ""
	m.full = size{samples: 3, watchers: fleetSize, count: 100, duration: 18 * time.Second} // two rounds of renewals
	m.tiny = size{samples: 1, watchers: 4, count: 2, duration: 1200 * time.Millisecond}
	return m
}()

const reportPrefix = "status.fleet"

func rollOut(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	if err := s.fill(ctx, members, size.count); err != nil {
		return nil, err
	}
	clients, err := s.clients(ctx, members, size.watchers)
	if err != nil {
		return nil, err
	}
	defer hangUp(clients)
	client := func(i int) *nats.Client { return clients[i].(watchcastClient).Client }

	// The baseline has the same mirrors, without reports.
	stops := make([]func(), len(clients))
	err = inParallel(len(clients), dialsAtOnce, func(i int) error {
		m, err := client(i).Mirror(ctx, fleetPrefix+">")
		stops[i] = m.Close
		return err
	})
	if err != nil {
		return nil, err
	}
	baseline, _, err := idleCost(ctx, members, client(0), size.duration)
	if err != nil {
		return nil, err
	}
	for _, stop := range stops {
		stop()
	}
	if err := startReporting(ctx, members, clients, fleetPrefix+">"); err != nil {
		return nil, err
	}
	cpu, entries, err := idleCost(ctx, members, client(0), size.duration)
	if err != nil {
		return nil, err
	}
	took, longestPut, err := timeRollout(ctx, s, members, clients)
	return []float64{took.Seconds(), longestPut.Seconds(), cpu, baseline, entries}, err
}

// startReporting opens a reporting mirror on each client, and waits until all are current.
func startReporting(ctx context.Context, members []*member, clients []client, pattern string) error {
	quiet := slog.New(slog.DiscardHandler) // on an overloaded host, each mirror would warn about late beacons
	err := inParallel(len(clients), dialsAtOnce, func(i int) error {
		o := nats.ReportOptions{Prefix: reportPrefix, Name: fmt.Sprint("web-", i)}
		_, err := nats.OpenMirror(ctx, clients[i].(watchcastClient).Client, pattern, nil, nats.MirrorOptions{Report: o, Logger: quiet})
		return err
	})
	if err != nil {
		return err
	}
	return awaitRollout(ctx, members[0], len(clients))
}

// timeRollout changes a key, and waits until all clients are current.
func timeRollout(ctx context.Context, s *store, members []*member, clients []client) (took, longestPut time.Duration, err error) {
	stopWriter, err := s.startWriter(members[0].url, "put")
	if err != nil {
		return 0, 0, err
	}
	began := time.Now()
	if err = clients[0].put(ctx, fleetPrefix+"k0", serviceRecord(1)); err == nil {
		err = awaitRollout(ctx, members[0], len(clients))
	}
	took = time.Since(began)
	longestPut, stopped := stopWriter()
	return took, longestPut, cmp.Or(err, stopped)
}

// awaitRollout runs watchcast rollout, which must find all consumers current.
func awaitRollout(ctx context.Context, m *member, consumers int) error {
	return runCommand(ctx, m, "rollout", reportPrefix, "--wait", "1m", "--expect", strconv.Itoa(consumers))
}

// runCommand runs a client command of watchcast against a member.
func runCommand(ctx context.Context, m *member, args ...string) error {
	binary, err := watchcastBinary()
	if err != nil {
		return err
	}
	command := exec.CommandContext(ctx, binary, append(args, "-s", m.url)...)
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("watchcast %s: %w: %.500s", args[0], err, output)
	}
	return nil
}

// idleCost lets the cluster settle for half of d. It then returns the CPU time of all members, in
// milliseconds, and the number of log entries, both per second over d.
func idleCost(ctx context.Context, members []*member, client *nats.Client, d time.Duration) (cpu, entries float64, err error) {
	for _, step := range []struct {
		wait time.Duration
		sign float64
	}{{d / 2, -1}, {d, 1}} {
		if _, err := await(ctx, time.After(step.wait)); err != nil {
			return 0, 0, err
		}
		revision, err := client.Revision(ctx)
		if err != nil {
			return 0, 0, err
		}
		entries += step.sign * float64(revision)
		used, err := totalsOf(members)
		if err != nil {
			return 0, 0, err
		}
		cpu += step.sign * used.servers * 1000
	}
	return cpu / d.Seconds(), entries / d.Seconds(), nil
}
