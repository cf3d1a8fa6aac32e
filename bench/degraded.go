package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/internal/testing/hostfault"
)

// degraded breaks a part of one of three servers. It measures the longest time that a writer has no
// successful put, and the longest time that a watcher lacks an acknowledged change without
// reporting that it is stale.
var degraded = &measure{
	name:    "degraded",
	figures: degradedFigures(),
	full:    size{samples: 3, count: 3, duration: 10 * time.Second}, // count is the number of simultaneous clusters
	tiny:    size{samples: 1, count: 5, duration: 200 * time.Millisecond},
	run:     runDegraded,
}

// partialFault breaks a part of the leader or of a follower.
type partialFault struct {
	name          string
	watchcastOnly bool
	inject        func(leader, follower hostedMember, all []*member) (hostfault.Repair, error)
}

// hostedMember is a member with its host.
type hostedMember struct {
	*member
	host hostfault.Host
}

var partialFaults = []partialFault{
	{name: "leader-disk", inject: func(leader, _ hostedMember, _ []*member) (hostfault.Repair, error) {
		return hostfault.DelaySyncs(leader.running.Process.Pid, hostfault.Hang)
	}},
	{name: "slow-leader", inject: func(leader, _ hostedMember, _ []*member) (hostfault.Repair, error) {
		return hostfault.DelaySyncs(leader.running.Process.Pid, 2*time.Second)
	}},
	{name: "follower-disk", inject: func(_, follower hostedMember, _ []*member) (hostfault.Repair, error) {
		return hostfault.DelaySyncs(follower.running.Process.Pid, hostfault.Hang)
	}},
	{name: "link", inject: func(leader, follower hostedMember, _ []*member) (hostfault.Repair, error) {
		return hostfault.Cut(leader.host, follower.host)
	}},
	{name: "routes", watchcastOnly: true, inject: func(leader, _ hostedMember, all []*member) (hostfault.Repair, error) {
		var ports []string
		for _, m := range all {
			_, port, err := net.SplitHostPort(m.running.Args[slices.Index(m.running.Args, "--routes")+1])
			if err != nil {
				return nil, err
			}
			ports = append(ports, port)
		}
		return hostfault.Block(leader.host, ports...)
	}},
	{name: "slow-election", inject: func(leader, _ hostedMember, all []*member) (hostfault.Repair, error) {
		var repairs []hostfault.Repair
		repair := func() (err error) {
			for _, r := range repairs {
				err = errors.Join(err, r())
			}
			return err
		}
		for _, m := range all {
			if m == leader.member {
				continue
			}
			r, err := hostfault.DelaySyncs(m.running.Process.Pid, 80*time.Millisecond)
			if err != nil {
				return nil, errors.Join(err, repair())
			}
			repairs = append(repairs, r)
		}
		leader.kill()
		return repair, nil
	}},
}

func (f partialFault) figures() (writes, silent string) {
	return "degraded-" + f.name + "-writes", "degraded-" + f.name + "-silent"
}

func degradedFigures() (all []figure) {
	for _, f := range partialFaults {
		writes, silent := f.figures()
		all = append(all, figure{writes, "s", atMost(5)}, figure{silent, "s", atMost(5)})
	}
	return all
}

// degradedCase is one fault in one new cluster. It runs in its own process, because it needs a
// network namespace.
type degradedCase struct {
	Fault    int // index in partialFaults
	Etcd     bool
	Tiny     bool   // inject no fault, which needs neither root nor tools
	Binary   string // of watchcast, which cannot be built without a network
	Dir      string
	Duration time.Duration
}

// outage is the result of a case, in seconds.
type outage struct{ Writes, Silent float64 }

func runDegraded(ctx context.Context, e env, s size) ([]finding, error) {
	binary, err := watchcastBinary()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(e.dir, "watchcast-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	var round []degradedCase
	for i, f := range partialFaults {
		if writes, silent := f.figures(); !slices.Contains(e.figures, writes) && !slices.Contains(e.figures, silent) {
			continue
		}
		c := degradedCase{Fault: i, Tiny: e.tiny, Binary: binary, Dir: dir, Duration: s.duration}
		round = append(round, c)
		if !f.watchcastOnly {
			c.Etcd = true
			round = append(round, c)
		}
	}
	cases := slices.Repeat(round, s.samples)
	outages := make([]outage, len(cases))
	if err := inParallel(len(cases), s.count, func(i int) (err error) {
		outages[i], err = cases[i].runProcess(ctx)
		return err
	}); err != nil {
		return nil, err
	}
	found := make([]finding, 2*len(partialFaults))
	for i, c := range cases {
		for j, value := range []float64{outages[i].Writes, outages[i].Silent} {
			f := &found[2*c.Fault+j]
			if c.Etcd {
				f.rounds = map[string][]float64{etcd.name: append(f.rounds[etcd.name], value)}
				f.compare = map[string]float64{etcd.name: median(f.rounds[etcd.name])}
			} else {
				f.samples = append(f.samples, value)
			}
		}
	}
	return found, nil
}

func init() { programs["degraded"] = serveDegraded }

func (c degradedCase) runProcess(ctx context.Context) (o outage, err error) {
	arg, err := json.Marshal(c)
	if err != nil {
		return o, err
	}
	self, err := os.Executable()
	if err != nil {
		return o, err
	}
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, self, serveFlag, "degraded", string(arg))
	cmd.Stderr = &stderr
	if _, err := cmd.StdinPipe(); err != nil { // see serve
		return o, err
	}
	out, err := cmd.Output()
	if err != nil {
		return o, fmt.Errorf("%s: %s", partialFaults[c.Fault].name, cmp.Or(strings.TrimSpace(stderr.String()), err.Error()))
	}
	return o, json.Unmarshal(out, &o)
}

// serveDegraded runs the case in its argument, and prints the outage.
func serveDegraded(args []string) int {
	var c degradedCase
	err := json.Unmarshal([]byte(strings.Join(args, " ")), &c)
	if err == nil && !c.Tiny {
		err = hostfault.Enter()
	}
	if err == nil {
		var o outage
		if o, err = c.run(context.Background()); err == nil {
			err = json.NewEncoder(os.Stdout).Encode(o)
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return exitFailed
	}
	return exitOK
}

func (c degradedCase) run(ctx context.Context) (outage, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, trialTimeout, errors.New("the trial timed out"))
	defer cancel()
	watchcastBinary = func() (string, error) { return c.Binary, nil }
	s, startClients := *watchcast, (*observer).startWatchcast
	if c.Etcd {
		s, startClients = *etcd, (*observer).startEtcd
	}
	hosts := make(map[*member]hostfault.Host)
	if !c.Tiny {
		s.servers = onHosts(s.servers, hosts)
	}
	p, err := s.start(ctx, c.Dir, 3)
	if err != nil {
		return outage{}, err
	}
	defer p.stop()
	o := newObserver(ctx)
	defer o.stop()
	for i := range p.members {
		if err := startClients(o, slices.Concat(p.members[i:], p.members[:i])); err != nil {
			return outage{}, err
		}
	}
	if err := o.awaitClients(); err != nil {
		return outage{}, err
	}
	leader, err := s.findLeader(ctx, p.members)
	if err != nil {
		return outage{}, err
	}
	if !c.Tiny {
		follower := p.members[(slices.Index(p.members, leader)+1)%len(p.members)]
		repair, err := partialFaults[c.Fault].inject(hostedMember{leader, hosts[leader]}, hostedMember{follower, hosts[follower]}, p.members)
		if err != nil {
			return outage{}, err
		}
		defer repair()
	}
	return o.observe(c.Duration)
}

// onHosts returns a layout that runs each server on a new host, which it adds to hosts.
func onHosts(servers layout, hosts map[*member]hostfault.Host) layout {
	return func(dir string, n int) ([]*member, error) {
		members, err := servers(dir, n)
		for _, m := range members {
			hosts[m] = hostfault.NewHost()
			command := m.command
			m.command = func() *exec.Cmd {
				cmd := command()
				if cmd.Err != nil {
					return cmd
				}
				args := hosts[m].Command(cmd.Path, cmd.Args[1:]...)
				return exec.Command(args[0], args[1:]...)
			}
		}
		return members, err
	}
}
