package main

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// farRegion is a cluster with a far region: three voters at a NATS server, the hub, and a non-voter
// at another one, the edge, which is a leaf node of the hub. Each server is a process.
type farRegion struct {
	groups                                []*processes
	profiles                              map[*member]string // URLs at which the NATS servers report their memory
	nodes                                 []*member
	hub, edge, leader, follower, nonvoter *member
}

func startRegion(ctx context.Context, dir string) (_ *farRegion, err error) {
	r := &farRegion{profiles: make(map[*member]string)}
	defer func() {
		if err != nil {
			r.stop()
		}
	}()
	leafs, err := freeport.Find()
	if err != nil {
		return nil, err
	}
	if r.hub, err = r.startBroker(ctx, dir, fmt.Sprintf("listen: %q", leafs)); err != nil {
		return nil, err
	}
	if r.edge, err = r.startBroker(ctx, dir, fmt.Sprintf("remotes: [ {url: %q} ]", "nats-leaf://"+leafs)); err != nil {
		return nil, err
	}
	if r.nodes, err = r.start(ctx, dir, 4, r.layout); err != nil {
		return nil, err
	}
	if r.leader, err = watchcast.findLeader(ctx, r.nodes); err != nil {
		return nil, err
	}
	r.follower, r.nonvoter = r.nodes[0], r.nodes[3]
	if r.leader == r.follower {
		r.follower = r.nodes[1]
	}
	return r, watchcast.writable(ctx, r.edge)
}

func (r *farRegion) start(ctx context.Context, dir string, n int, servers layout) ([]*member, error) {
	p, err := startProcesses(ctx, dir, n, servers)
	if err != nil {
		return nil, err
	}
	r.groups = append(r.groups, p)
	return p.members, nil
}

// startBroker starts a NATS server with these settings for leaf nodes.
func (r *farRegion) startBroker(ctx context.Context, dir, leafnodes string) (*member, error) {
	profile, err := freeport.Find()
	if err != nil {
		return nil, err
	}
	_, port, _ := strings.Cut(profile, ":")
	members, err := r.start(ctx, dir, 1, func(dir string, n int) ([]*member, error) {
		return natsServers(dir, n, func(string) string {
			return fmt.Sprintf("prof_port: %s\nleafnodes { %s }\n", port, leafnodes)
		})
	})
	if err != nil {
		return nil, err
	}
	r.profiles[members[0]] = "http://" + profile + "/debug/pprof/heap?gc=1&debug=1"
	return members[0], nil
}

// layout returns n-1 voters at the hub, and a non-voter at the edge.
func (r *farRegion) layout(dir string, n int) ([]*member, error) {
	addrs, err := freeAddresses(2 * n)
	if err != nil {
		return nil, err
	}
	https, rafts := addrs[:n], addrs[n:]
	var members []*member
	var peers []string
	for i := range n - 1 {
		peers = append(peers, memberID(i)+"="+rafts[i])
	}
	for i := range n {
		id, url, role := memberID(i), r.hub.url, []string{"--peers", strings.Join(peers, ",")}
		if i == n-1 {
			url, role = r.edge.url, []string{"--join", rafts[0], "--nonvoter"}
		}
		members = append(members, serverMember(id, url, "http://"+https[i]+"/readyz", "watchcast", func() []string {
			return append([]string{"--id", id, "--data", filepath.Join(dir, id), "--nats-url", url, "--http", https[i],
				"--raft", rafts[i], "--cluster-secret", "measured", "--election-timeout", "1s"}, role...) // a busy machine must not change the leader
		}))
	}
	return members, nil
}

func (r *farRegion) stop() {
	for _, p := range r.groups {
		p.stop()
	}
}

// memory returns the bytes that a NATS server uses after a garbage collection, counted like
// [memory] and [stacks].
func (r *farRegion) memory(ctx context.Context, m *member) (float64, error) {
	used := 0.0
	for range 2 { // the second collection completes the sweep of the first
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, r.profiles[m], nil)
		if err != nil {
			return 0, err
		}
		answer, err := http.DefaultClient.Do(request)
		if err != nil {
			return 0, err
		}
		used = 0
		for lines := bufio.NewScanner(answer.Body); lines.Scan(); {
			var name string
			var bytes float64
			if n, _ := fmt.Sscanf(lines.Text(), "# %s = %f", &name, &bytes); n == 2 {
				switch name {
				case "HeapAlloc", "OtherSys", "GCSys", "Stack":
					used += bytes
				}
			}
		}
		answer.Body.Close()
	}
	if used == 0 {
		return 0, fmt.Errorf("%s does not report its memory", r.profiles[m])
	}
	return used, nil
}

// usage is what a process has used since its start.
type usage struct {
	microseconds float64 // of processor time
	read         float64 // bytes, from connections and files
	written      float64 // the same
}

// used returns the usage of a process. It needs Linux.
func used(pid int) (u usage, err error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return u, err
	}
	io, err := p.IO()
	if err != nil {
		return u, err
	}
	u.read, u.written = float64(io.RChar), float64(io.WChar)
	threads, err := procfs.AllThreads(pid)
	for _, thread := range threads {
		s, err := thread.Schedstat()
		if err != nil {
			return u, err
		}
		u.microseconds += float64(s.RunningNanoseconds) / 1000
	}
	return u, err
}

// during returns what each process uses while do runs.
func (r *farRegion) during(do func() error) (map[string]usage, error) {
	pids := map[string]int{"clients": os.Getpid()}
	for name, m := range map[string]*member{"hub": r.hub, "edge": r.edge, "leader": r.leader, "follower": r.follower, "non-voter": r.nonvoter} {
		pids[name] = m.running.Process.Pid
	}
	all := make(map[string]usage)
	for name, pid := range pids {
		before, err := used(pid)
		if err != nil {
			return nil, err
		}
		all[name] = before
	}
	if err := do(); err != nil {
		return nil, err
	}
	for name, pid := range pids {
		after, err := used(pid)
		if err != nil {
			return nil, err
		}
		before := all[name]
		all[name] = usage{after.microseconds - before.microseconds, after.read - before.read, after.written - before.written}
	}
	return all, nil
}
